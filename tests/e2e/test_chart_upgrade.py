"""What the charts do in an upgrade, depending on what is running."""

import re
import shutil

import pytest
from test_charts import DEPLOY, by_name, helm, render


def upgrade_over(live, tmp_path, replicas=3):
    """Without an API server `lookup` finds nothing, so the StatefulSet comes as a value."""
    chart = shutil.copytree(DEPLOY / "helm" / "ocache", tmp_path / "chart")
    (chart / "values.schema.json").unlink()
    template = chart / "templates" / "statefulset.yaml"
    lookup = '(lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name)'
    template.write_text(template.read_text().replace(lookup, ".Values.live"))
    values = {"live": live, "replicas": replicas}
    return helm("template", "cache", chart, "--namespace=shop", values=values)


@pytest.mark.parametrize(
    ("wanted", "running", "replicas", "refused"),
    [(3, 3, 3, True), (0, 2, 1, True), (1, 1, 3, True), (0, 0, 3, False), (1, 1, 1, False)],
)
def test_old_nodes_must_stop_first(tmp_path, wanted, running, replicas, refused):
    live = {"metadata": {}, "spec": {"replicas": wanted}, "status": {"replicas": running}}
    done = upgrade_over(live, tmp_path, replicas)
    assert (done.returncode != 0) == refused, done.stderr
    step = "kubectl --namespace shop scale statefulset cache --replicas=0"
    assert (step in done.stderr) == refused


def test_this_release_is_updated_in_place(tmp_path):
    done = upgrade_over(render("ocache")["StatefulSet/ocache"], tmp_path)
    assert done.returncode == 0, done.stderr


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
