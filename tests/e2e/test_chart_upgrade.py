"""The chart refuses a rolling update from a release with another replication protocol."""

import shutil

import pytest
from test_charts import DEPLOY, helm, render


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
