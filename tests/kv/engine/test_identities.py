"""Each setting of an engine is classified, and released identities that were right are kept."""

import io
import subprocess
import tarfile

import pytest
from engines import DEADLINE_S, SUPPORT, TOOL, model, private_network
from kvharness import ROOT

RELEASE = "d9f7bfe3"
RELEASES = ["vllm", "vllm-0.35.0", "vllm-0.34.0", "vllm-0.33.0"]


@pytest.fixture
def check(tmp_path, monkeypatch):
    """Runs a script in an engine's environment, where `released` is the released package."""
    command = ["git", "archive", "--prefix=released/", f"{RELEASE}:python/orbitkv"]
    archive = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    for name in ("TMPDIR", "XDG_CACHE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))

    def run(engine, script, *args):
        command = [TOOL, "in", engine, "python", SUPPORT / script, *args]
        with private_network():
            done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
        assert done.stdout.splitlines()[-1] == "passed"

    return run


@pytest.mark.parametrize("engine", RELEASES)
def test_vllm(check, tmp_path, engine):
    check(engine, "vllm_identity_checks.py", model(), tmp_path)


@pytest.mark.parametrize("engine", RELEASES)
def test_without_a_name_the_connector_picks_a_mode_and_the_tier_refuses(check, engine):
    check(engine, "vllm_name_checks.py")


@pytest.mark.parametrize("engine", RELEASES[:2])
def test_vllm_cache_specs(check, tmp_path, engine):
    check(engine, "vllm_cache_checks.py", tmp_path)


def test_sglang(check, manager, tmp_path):
    check("sglang", "sglang_identity_checks.py", model(), manager.socket, tmp_path)


def test_lmcache(check, manager):
    check("lmcache", "lmcache_identity_checks.py", manager.socket)
