"""What `ninja install` leaves is what others can use: it is installed into a folder of its own, and the
examples are compiled against the installed headers and pkg-config files by every compiler, and run."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from harness import ROOT, binary

BUILD = os.path.dirname(os.path.dirname(os.path.dirname(binary())))
WARNINGS = ["-Wall", "-Wextra", "-Wpedantic", "-Wshadow", "-Werror"]
COMPILERS = {
    "gcc": ["gcc", "-std=c11"],
    "clang": [shutil.which("clang-14") or "clang", "-std=c11"],
    "g++": ["g++", "-std=c++11", "-x", "c++"],
}


def run(*command, env=None, timeout=120):
    r = subprocess.run(command, capture_output=True, text=True, timeout=timeout, env=env)
    assert r.returncode == 0, f"{command}\n{r.stdout}{r.stderr}"
    return r.stdout


class Installed:
    def __init__(self, root):
        options = {o["name"]: o["value"] for o in json.loads(run("meson", "introspect", "--buildoptions", BUILD))}
        if options["b_sanitize"] != "none":
            pytest.skip("a build with sanitizers is not installed")
        run("meson", "install", "-C", BUILD, "--no-rebuild", "--quiet", "--destdir", str(root))
        self.root = str(root)
        self.prefix = options["prefix"]
        self.under = lambda name: os.path.join(self.root + self.prefix, options.get(name, name))
        self.lib = self.under("libdir")

    def flags(self, package, *more):
        """As pkg-config tells them, seen from below the root."""
        env = dict(os.environ, PKG_CONFIG_PATH=os.path.join(self.lib, "pkgconfig"), PKG_CONFIG_SYSROOT_DIR=self.root)
        out = run("pkg-config", "--cflags", "--libs", *more, package, env=env).split()
        # Only what is ours lies below the root; pkg-config says it of everything.
        return [f for f in out if not f.startswith(("-I", "-L")) or os.path.isdir(f[2:])]

    def compile(self, out, compiler, source, flags):
        if shutil.which(COMPILERS[compiler][0]) is None:
            pytest.fail(f"no {compiler}")
        run(*COMPILERS[compiler], *WARNINGS, os.path.join(ROOT, "examples", source), "-x", "none", "-o", str(out),
            *flags)

    def env(self):
        return dict(os.environ, LD_LIBRARY_PATH=self.lib)


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    return Installed(tmp_path_factory.mktemp("root"))


CLIENT_SAYS = ("get: Hello, cache (12 bytes)\nbytes 7 to 11: cache\nkeys:\n  example/greeting\n"
               "gone: key not found\n")


@pytest.mark.parametrize("compiler", COMPILERS)
def test_client_example(installed, node, tmp_path, compiler):
    program = tmp_path / "example"
    installed.compile(program, compiler, "ocache_example.c", installed.flags("ocache"))
    assert run(str(program), f"127.0.0.1:{node.grpc_port}", env=installed.env()) == CLIENT_SAYS


def test_python_example(node, tmp_path):
    """With the modules that its text says how to make."""
    run(sys.executable, "-m", "grpc_tools.protoc", "-I", os.path.join(ROOT, "src", "proto"), f"--python_out={tmp_path}",
        f"--grpc_python_out={tmp_path}", "cache.proto", "cluster.proto")
    assert run(sys.executable, os.path.join(ROOT, "examples", "ocache_example.py"), f"127.0.0.1:{node.grpc_port}",
               env=dict(os.environ, PYTHONPATH=str(tmp_path))) == CLIENT_SAYS


def test_client_example_linked_statically(installed, node, tmp_path):
    program = tmp_path / "example"
    flags = [f"-l:lib{f[2:]}.a" if f == "-locache" else f for f in installed.flags("ocache", "--static")]
    installed.compile(program, "gcc", "ocache_example.c", flags)
    assert "libocache" not in run("ldd", str(program))
    assert run(str(program), f"127.0.0.1:{node.grpc_port}") == CLIENT_SAYS


@pytest.mark.parametrize("compiler", COMPILERS)
def test_node_example(installed, tmp_path, compiler):
    program = tmp_path / "example"
    installed.compile(program, compiler, "ocache_node_example.c", installed.flags("ocache-node"))
    data = str(tmp_path / "data")
    says = "get: from within (11 bytes)\n"
    assert run(str(program), data, env=installed.env()) == "ready: an empty cache\n" + says
    assert run(str(program), data, env=installed.env()) == "ready: a cache with content\n" + says


def test_only_public_names_are_exported(installed):
    for library, prefix in (("libocache.so", "ocache_"), ("libocache_node.so", "ocache_node_")):
        names = run("nm", "-D", "--defined-only", "--format=posix", os.path.join(installed.lib, library)).splitlines()
        names = [line.split()[0] for line in names if line.split()[1] != "A"]  # the versions themselves
        assert names and all(n.startswith(prefix) for n in names), names


def test_proto_files(installed):
    """They are complete: none imports a file that is not installed."""
    folder = os.path.join(installed.under("datadir"), "ocache", "proto")
    assert sorted(os.listdir(folder)) == ["cache.proto", "cluster.proto", "ocache.proto", "ocache_cluster.proto"]
    run("protoc", f"-I{folder}", f"--descriptor_set_out={installed.root}/descriptors", *os.listdir(folder))


def test_programs(installed):
    for program in ("ocache", "ocachecli"):
        out = run(os.path.join(installed.under("bindir"), program), *(["-version"] if program == "ocache" else ["version"]))
        assert out.startswith(f"{program} version ")
        assert os.path.getsize(os.path.join(installed.under("mandir"), "man1", f"{program}.1")) > 1000


def test_completions(installed):
    share = installed.under("datadir")
    for program, ask in (("ocache", ["-completion"]), ("ocachecli", ["completion"])):
        for shell, path in (("bash", f"bash-completion/completions/{program}.bash"),
                            ("zsh", f"zsh/site-functions/_{program}"),
                            ("fish", f"fish/vendor_completions.d/{program}.fish")):
            with open(os.path.join(share, path), encoding="utf-8") as f:
                assert f.read() == run(os.path.join(installed.under("bindir"), program), *ask, shell)


def unit(installed):
    """The installed unit, and the command that it starts."""
    path = os.path.join(installed.under("lib/systemd/system"), "ocache.service")
    with open(path, encoding="utf-8") as f:
        text = f.read()
    return text, re.search(r"^ExecStart=(.*)$", text, re.M)[1].split()


def options(text, marks="Environment="):
    """{variable: value} of lines like Environment=OCACHE_DISK=/x."""
    return dict(line.removeprefix(marks).split("=", 1) for line in text.splitlines() if line.startswith(marks + "OCACHE_"))


def test_unit(installed):
    """It runs the program that was installed with it, with options that exist and that /etc/default/ocache can replace."""
    text, command = unit(installed)
    assert command[0] == os.path.join(installed.prefix, "bin", "ocache")
    assert os.access(installed.root + command[0], os.X_OK) and "@" not in "".join(
        line for line in text.splitlines() if not line.startswith(("#", "SystemCallFilter=")))
    assert options(text) == {"OCACHE_DISK": "/var/cache/ocache", "OCACHE_MAX_VALUE_SIZE": "1GiB", "OCACHE_REJOIN": "sync"}
    assert text.index("Environment=") < text.index("EnvironmentFile=")
    assert len(command) == 1, "a flag would win over the file"
    shown = run(installed.root + command[0], "-print-config", env=dict(os.environ, **options(text)))
    assert "\ndisk: /var/cache/ocache # " in "\n" + shown.replace('"', "")


def test_deployment_guide(installed):
    """docs/guide/object-cache.md: the variables that it sets are options with values that can be read."""
    with open(os.path.join(ROOT, "docs", "guide", "object-cache.md"), encoding="utf-8") as f:
        blocks = re.findall(r"^```sh\n(.*?)^```", f.read(), re.M | re.S)
    found = [options(b, "") for b in blocks if "OCACHE_" in b]
    program = os.path.join(installed.under("bindir"), "ocache")
    assert sum(map(len, found)) >= 5
    with open(os.path.join(ROOT, "deploy", "debian", "ocache.default"), encoding="utf-8") as f:
        local = {name for name, value in options(f.read(), "").items() if value.startswith(("127.", "localhost"))}
    assert local and local <= set(found[0]), "the package's file would keep other hosts out"
    for variables in found:
        shown = run(program, "-print-config", env=dict(os.environ, **variables))
        assert shown.count("# environment OCACHE_") == len(variables), shown


def test_systemd_takes_the_unit(installed, tmp_path):
    """… as it is, and with the changes that docs/guide/object-cache.md makes."""
    if shutil.which("systemd-analyze") is None:
        pytest.fail("systemd-analyze is not installed")
    text, command = unit(installed)
    with open(os.path.join(ROOT, "docs", "guide", "object-cache.md"), encoding="utf-8") as f:
        changes = re.findall(r"^```ini\n(.*?)^```", f.read(), re.M | re.S)
    assert changes
    copy = tmp_path / "ocache.service"

    def remarks(change):
        copy.write_text(text.replace(command[0], installed.root + command[0]).replace("Documentation=", "#") + change)
        r = subprocess.run(["systemd-analyze", "verify", "--man=no", str(copy)], capture_output=True, text=True, timeout=60)
        return [line for line in (r.stdout + r.stderr).splitlines() if "ocache.service" in line]
    for change in ["", *changes]:
        assert remarks(change) == []
    assert remarks("[Service]\nNonsense=1\n") != []  # it does look
