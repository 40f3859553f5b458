"""Run these with `./check kubernetes`, or under `tests/kubernetes/cluster with`."""

import os
import subprocess
import sys

import pytest
from pods import ROOT, Namespace

sys.path.append(str(ROOT / "tests/e2e"))


@pytest.fixture
def ns(tmp_path):
    assert "OC_RELEASED" in os.environ, __doc__
    namespace = Namespace(tmp_path)
    yield namespace
    namespace.close()


@pytest.fixture
def released(tmp_path):
    """The arguments of Namespace.install for the last release."""
    tag, folder = os.environ["OC_RELEASED"], tmp_path / "released"
    folder.mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", f"{tag}:deploy/helm"])
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return {"charts": folder, "tag": tag}
