"""The wheels in $OC_PACKAGES, installed on systems that cannot see the checkout."""

import json
import os
import re
import shutil
import zipfile
from pathlib import Path

import pytest
from launch import ROOT
from systems import SOURCE, USER


@pytest.fixture
def wheels():
    found = list(Path(os.environ["OC_PACKAGES"]).glob("*-py3-none-*manylinux_2_28_*.whl"))
    assert len(found) == 2
    return found


def test_no_file_refers_to_the_build_environment(wheels):
    """OpenSSL would read its configuration and CAs there, where another user might put some."""
    for path in wheels:
        with zipfile.ZipFile(path) as wheel:
            assert [name for name in wheel.namelist() if b"wheel-env" in wheel.read(name)] == []
            (crypto,) = (name for name in wheel.namelist() if "libs/libcrypto" in name)
            assert b"\0/usr/lib/ssl/certs\0" in wheel.read(crypto)


def test_every_python_without_a_compiler(new_system, wheels):
    system = new_system("bullseye")
    system.apt("curl")
    shutil.copytree(wheels[0].parent, system.path("/home/user/dist"))
    for script in ("common.sh", "wheels.sh"):
        shutil.copy(ROOT / "tests/packages" / script, system.path("/home/user"))
    for version in ("3.10", "3.11", "3.12", "3.13", "3.14"):
        system.conda(f"/opt/{version}", f"python={version} pip")
        system.run(f"rm -rf venv; PATH=/opt/{version}/bin:$PATH bash -ex wheels.sh", USER)

    # Engine images have pip in a system Python that is marked as the distribution's, or only uv.
    system.write("/opt/3.14/lib/python3.14/EXTERNALLY-MANAGED", "[externally-managed]\n")
    system.conda("/opt/uv", "uv")
    system.run("/opt/uv/bin/uv venv --python /opt/3.12/bin/python /opt/venv")
    for programs in ("/opt/3.14/bin", "/opt/venv/bin:/opt/uv/bin"):
        system.add_wheel_as_the_dockerfile_does(programs)
        version = system.run(f"PATH={programs} orbitkv-cache-manager --version", USER)
        assert wheels[0].name.split("-")[1] in version


def test_quickstart_llm_and_then_vllm_with_only_the_wheel(new_system):
    """One test, because vLLM takes 10 GB. It downloads first: engines run without a network."""
    system = new_system("bookworm")
    system.apt("sudo")
    system.write("/etc/sudoers.d/user", "user ALL=(ALL) NOPASSWD: ALL\n", 0o440)
    system.copy_source(USER)
    system.env["PIP_NO_CACHE_DIR"] = "1"
    system.run("tools/deps build; tools/deps etcd; tools/engines", USER, network=True)
    output = system.run("./quickstart --llm; ./quickstart stop", USER)
    assert "the 24 generated tokens are equal" in output

    system.run("rm -r python build src")
    system.add_wheel_as_the_dockerfile_does(f"{SOURCE}/.deps/engines/env/bin")
    script = f"{SOURCE}/tests/platforms/two_engines.sh"
    output = system.run(f"cd; {SOURCE}/tools/engines in vllm bash -e {script} {SOURCE}", USER)
    cold, restored = (json.loads(system.path(f"/home/user/{n}.json").read_text()) for n in "ab")
    assert (cold["cached_tokens"], restored["cached_tokens"]) == (0, 2048)
    assert restored["tokens"] == cold["tokens"]
    # Each token has keys and values in 30 layers, with 3 heads of 64 floats.
    fetched = re.search(r"^orbitkv_remote_fetch_bytes_total (\d+)", output, re.M)[1]
    assert int(fetched) == 2048 * 2 * 30 * 3 * 64 * 4
