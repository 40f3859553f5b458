"""What the KV chart does in an upgrade, depending on what is running."""

import re
import shutil

import pytest
from test_charts import DEPLOY, by_name, helm, render


@pytest.mark.parametrize(
    ("available", "revision", "values", "expected"),
    [
        (1, "1", {}, "orbitkv:old"),
        (0, "1", {}, "orbitkv:new"),
        (1, "0", {}, "orbitkv:new"),
        (1, "1", {"etcd": {"imageTag": "pinned"}}, "orbitkv:pinned"),
        (1, "1", {"image": {"repository": "other", "tag": "new"}}, "other:new"),
    ],
)
def test_an_upgrade_leaves_a_working_etcd_alone(tmp_path, available, revision, values, expected):
    name = "Deployment/orbitkv-etcd"
    live = render("orbitkv", {"image": {"tag": "old"}})[name]
    live["status"] = {"availableReplicas": available}
    live["metadata"]["annotations"]["orbitkv/etcd-revision"] = revision
    chart = shutil.copytree(DEPLOY / "helm" / "orbitkv", tmp_path / "chart")
    (chart / "values.schema.json").unlink()
    template = chart / "templates" / "etcd.yaml"
    template.write_text(re.sub(r"\(lookup .*\)\)", ".Values.live", template.read_text()))
    values = {"image": {"tag": "new"}, "live": live, **values}
    done = helm("template", "orbitkv", chart, values=values)
    assert done.returncode == 0, done.stderr
    pod = by_name(done.stdout)[name]["spec"]["template"]
    assert {pod["spec"][kind][0]["image"] for kind in ("initContainers", "containers")} == {
        expected
    }
    assert (pod == live["spec"]["template"]) == (expected == "orbitkv:old")
