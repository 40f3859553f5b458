"""Real ccache and sccache share a compilation between two machines' empty local caches."""

import json
import os
import re
import socket
import subprocess

import pytest
from cluster import free_ports
from harness import ROOT, wait_for
from test_http_types import ask
from test_scopes import token_file

SCCACHE = os.path.join(ROOT, ".deps", "bin", "sccache")


def environment(home, **settings):
    """Nothing of the user's own configuration, and no cc that is a wrapper itself."""
    home.mkdir()
    return {"PATH": "/usr/bin:/bin", "HOME": str(home), **settings}


def compile_with(program, directory, env):
    (directory / "a.c").write_text("int answer(void) { return 42; }\n")
    (directory / "a.o").unlink(missing_ok=True)
    command = [program, "gcc", "-c", "a.c", "-o", "a.o"]
    subprocess.run(command, cwd=directory, env=env, check=True, timeout=120)
    return (directory / "a.o").read_bytes()


def get(node, path):
    return ask(node, "GET", path, headers={"Authorization": "Bearer admin"})[2].decode()


def keys(node):
    return json.loads(get(node, "/v1/objects"))["keys"]


def hits(node):
    return int(re.search(r"^ocache_cache_hits_total (\d+)", get(node, "/metrics"), re.M)[1])


@pytest.fixture
def node(new_node, tmp_path):
    tokens = "admin admin\nbuilder write prefix=ccache/ prefix=sccache/\n"
    return new_node("-auth-token-file", token_file(tmp_path, tokens))


def test_ccache(node, tmp_path):
    remote = node.url("/v1/objects/ccache") + "|bearer-token=builder"
    remote += "|connect-timeout=60000|operation-timeout=60000"
    first, second = (environment(tmp_path / m, CCACHE_REMOTE_STORAGE=remote) for m in "12")
    compiled = compile_with("ccache", tmp_path, first)
    assert keys(node) and hits(node) == 0
    assert compile_with("ccache", tmp_path, second) == compiled
    assert hits(node) > 0
    stats = subprocess.check_output(["ccache", "--print-stats"], env=second, text=True, timeout=60)
    assert "cache_miss\t0" in stats.splitlines()


def sccache_session(node, tmp_path, machine):
    """Compiles once. Returns the object file, the hits on the node and sccache's own counters."""
    env = environment(
        tmp_path / machine,
        SCCACHE_WEBDAV_ENDPOINT=node.url("/v1/objects"),
        SCCACHE_WEBDAV_KEY_PREFIX="sccache",
        SCCACHE_WEBDAV_TOKEN="builder",
        SCCACHE_SERVER_PORT=str(free_ports(1)[0]),
    )
    own = {"SCCACHE_START_SERVER": "1", "SCCACHE_NO_DAEMON": "1"}
    with subprocess.Popen([SCCACHE], env=env | own) as server:
        try:
            wait_for(lambda: is_listening(env["SCCACHE_SERVER_PORT"]), 90, "sccache's server")
            before = hits(node)  # It has read a probe of its own by now.
            compiled = compile_with(SCCACHE, tmp_path, env)
            wait_for(lambda: any(".sccache_check" not in k for k in keys(node)), 90, "the upload")
            command = [SCCACHE, "--show-stats", "--stats-format=json"]
            stats = json.loads(subprocess.check_output(command, env=env, timeout=60))["stats"]
            return compiled, hits(node) - before, stats
        finally:
            server.kill()


def is_listening(port):
    with socket.socket() as s:
        return s.connect_ex(("127.0.0.1", int(port))) == 0


def test_sccache(node, tmp_path):
    compiled, found, _ = sccache_session(node, tmp_path, "1")
    assert found == 0 and all(key.startswith("sccache/") for key in keys(node))
    again, found, stats = sccache_session(node, tmp_path, "2")
    assert (again, found, stats["cache_hits"]["counts"]) == (compiled, 1, {"C/C++": 1})
