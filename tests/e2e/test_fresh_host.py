"""./quickstart and ./check on a host with a busy apt, a nameless user or no writable home."""

import os
import re
import shutil
import subprocess

import pytest
from launch import ROOT

# The messages of apt 2.6 and dpkg 1.21.
LISTS_LOCK = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)"
DPKG_LOCK = "E: Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 8 (dpkg)"
DATABASE_LOCK = "dpkg: error: dpkg database lock was locked by another process with pid 9"
# It fails once with each line of the file errors-COMMAND, and then succeeds.
APT_GET = """
cd "$(dirname "$0")"
echo "$1" >>calls
[ "$LC_ALL" = C ] || exit 3
[ -s "errors-$1" ] || exit 0
head -n 1 "errors-$1" >&2
sed -i 1d "errors-$1"
exit 100
"""


class Host:
    """A copy of the scripts, with stand-ins first on PATH."""

    def __init__(self, folder):
        self.folder = folder
        shutil.copytree(ROOT / "tools", folder / "tools")
        for script in ("check", "quickstart"):
            shutil.copy(ROOT / script, folder)
        (folder / "bin").mkdir()

    def program(self, path, script):
        (self.folder / path).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / path).chmod(0o755)

    def run(self, *command, status=0, **variables):
        env = {"PATH": f"{self.folder}/bin:{os.environ['PATH']}", "TMPDIR": str(self.folder)}
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=env | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=240,
            check=False,
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    def apt_fails(self, command, *errors):
        (self.folder / f"bin/errors-{command}").write_text("".join(f"{e}\n" for e in errors))

    def apt_calls(self):
        return (self.folder / "bin/calls").read_text().split()


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    host.program("bin/apt-get", APT_GET)
    host.program("bin/apt-cache", "echo '  Candidate: 1.0'")
    host.program("bin/dpkg-query", "exit 1")
    host.program("bin/sudo", 'exec "$@"')
    return host


def test_the_update_and_the_installation_wait_for_their_locks(host):
    host.program("bin/sleep", "")
    host.apt_fails("update", LISTS_LOCK, LISTS_LOCK)
    host.apt_fails("install", DPKG_LOCK, DATABASE_LOCK)
    output = host.run("tools/deps-system", "spin")
    assert host.apt_calls() == ["update"] * 3 + ["install"] * 3
    assert re.findall(r"^waiting up to 600 s .* process (\d)", output, re.M) == ["7", "8"]


def test_the_wait_for_a_lock_has_a_deadline(host):
    host.apt_fails("update", *[LISTS_LOCK] * 100)
    output = host.run("tools/deps-system", "spin", status=1, OC_APT_WAIT_SECS="1")
    assert f"{LISTS_LOCK}\napt is still locked after 1 s" in output
    assert set(host.apt_calls()) == {"update"}
    assert "must be a number" in host.run("tools/deps-apt", status=2, OC_APT_WAIT_SECS="1m")


def test_other_errors_of_apt_are_not_retried(host):
    error = "E: Could not open lock file /var/lib/apt/lists/lock - open (13: Permission denied)"
    host.apt_fails("update", error)
    assert error in host.run("tools/deps-system", "spin", status=1)
    assert host.apt_calls() == ["update"]


@pytest.mark.parametrize(("status", "verdict"), [(0, "ok"), (1, "FAILED")])
def test_check_shows_the_wait_and_keeps_the_verdict(host, status, verdict):
    host.program("bin/sleep", "")
    host.program("tools/deps", f"tools/deps-apt update; exit {status}")
    host.apt_fails("update", LISTS_LOCK)
    output = host.run("./check", "deps", status=status, HOME=str(host.folder))
    assert output.splitlines()[1].startswith("waiting up to 600 s")
    assert re.search(rf"^deps\s+{verdict}\s", output, re.M)


def test_etcd_is_unpacked_for_a_user_without_a_name(host):
    host.program("bin/id", 'echo 54321; [ "$1" = -u ]')
    host.program("bin/etcd", "exit 1")
    host.program("bin/apt-get", "touch etcd.deb")
    host.program("bin/dpkg-deb", "mkdir -p usr/bin; touch usr/bin/etcd")
    host.run("tools/deps", "etcd")
    assert (host.folder / ".deps/bin/etcd").exists()


# Not even root can make a folder below /dev/null.
@pytest.mark.parametrize(
    ("variables", "is_cached"),
    [
        ({"HOME": "/dev/null"}, True),
        ({"XDG_CACHE_HOME": "/dev/null/cache"}, True),
        ({"HOME": "/dev/null", "CCACHE_DIR": "/dev/null/ccache"}, False),
        ({"HOME": "/dev/null", "CCACHE_DIR": "/dev/null/ccache", "CC": "ccache cc"}, False),
    ],
    ids=["home", "no-home", "ccache-dir", "ccache-as-cc"],
)
@pytest.mark.parametrize(
    "command",
    [["./quickstart"], pytest.param(["./check", "build"], marks=pytest.mark.long)],
    ids=" ".join,
)
def test_ccache_compiles_without_a_writable_home(host, command, variables, is_cached):
    host.program("tools/deps", "")
    host.program("bin/meson", "mkdir -p build build-check/gcc")
    (host.folder / "probe.c").write_text("int main(void) { return 0; }\n")
    # The build fails in the end, so that no daemon starts.
    host.program("bin/ninja", "ccache cc -c probe.c; exit 1")
    output = host.run(*command, status=1, **variables)
    assert (host.folder / "probe.o").exists(), output
    assert (host.folder / ".deps/cache/ccache").exists() == is_cached
    assert ("compiling without ccache" in output) != is_cached


def test_a_writable_home_keeps_its_caches(host):
    assert host.run("tools/cache-env", HOME=str(host.folder)) == ""


def test_the_install_page_names_the_packages_of_a_build():
    required = re.search(r"^build=\((.*?)\)", (ROOT / "tools/deps").read_text(), re.M | re.S)[1]
    page = (ROOT / "docs/how-to/install.md").read_text()
    named = re.search(r"sudo apt install --no-install-recommends (.*?)\n\n", page, re.S)[1]
    assert set(required.split()) <= set(named.split())
