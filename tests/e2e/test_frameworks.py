"""Cache frameworks at their default settings, with Valkey as the control, and Bazel and Gradle.
`tools/deps frameworks` installs them."""

import subprocess
from pathlib import Path

import pytest
from harness import ROOT
from resp import Conn
from test_compiler_caches import hits, keys
from test_resp import goredis, nodes, valkey_port  # noqa: F401
from test_scopes import token_file

HOME = Path(ROOT, ".deps", "frameworks")
SOURCES = Path(ROOT, "tests", "interop", "frameworks")
PYTHON = ("python", SOURCES / "python_caches.py")
NODE = ("node", SOURCES / "node_caches.js")

# Each one's program, and the calls that raise here.
FRAMEWORKS = {
    "Django": ((*PYTHON, "django"), []),
    "django-redis": ((*PYTHON, "django_redis"), ["sadd"]),
    "Flask-Caching": ((*PYTHON, "flask_caching"), []),
    "dogpile": ((*PYTHON, "dogpile"), []),
    "aiocache": ((*PYTHON, "aiocache"), []),
    "redis-py": ((*PYTHON, "redis_py"), ["msetnx", "hset"]),
    "ioredis": ((*NODE, "ioredis"), ["defineCommand", "hset"]),
    "keyv": ((*NODE, "keyv"), []),
    "Laravel": (
        ("php", SOURCES / "laravel_cache.php"),
        ["eval", "evalSha", "script", "watch_many", "watch_other", "tags"],
    ),
    "Rails": (("ruby", SOURCES / "rails_cache.rb"), []),
    "Spring": (
        ("java", "-ea", "-cp", HOME / "jars/*", SOURCES / "SpringCache.java"),
        ["opsForHash"],
    ),
}

pytestmark = pytest.mark.frameworks


@pytest.fixture(scope="module", autouse=True)
def installed():
    assert (HOME / "installed").exists(), "run tools/deps frameworks"


def run(directory, *command):
    env = {
        "PATH": f"{HOME}/bin:/usr/bin:/bin",
        "HOME": str(directory),
        "USER": "test",
        "JAVA_HOME": f"{HOME}/lib/jvm",
        "NODE_PATH": f"{HOME}/node_modules",
    }
    done = subprocess.run(
        command, cwd=directory, env=env, capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def refused_calls(directory, name, port, db):
    """Also checks that the framework keeps to its database."""
    with Conn(port) as c:
        assert c.pipeline([("FLUSHALL",), ("SELECT", 1 - db), ("SET", "kept", 1)]) == ["OK"] * 3
        url = f"redis://127.0.0.1:{port}" + ("/1" if db else "")
        refused = run(directory, *FRAMEWORKS[name][0], url).split()
        assert c("KEYS", "*") == [b"kept"]
    return refused


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_valkey_serves_every_call(tmp_path, valkey_port, name):  # noqa: F811
    assert refused_calls(tmp_path, name, valkey_port, 1) == []


@pytest.mark.parametrize("db", [0, 1])
@pytest.mark.parametrize("name", FRAMEWORKS)
def test_a_call_has_its_effect_or_raises(tmp_path, nodes, name, db):  # noqa: F811
    assert refused_calls(tmp_path, name, nodes[-db].resp_port, db) == FRAMEWORKS[name][1]


@pytest.mark.timeout(1100)  # It may wait for the Go compiler.
def test_go_redis(tmp_path, nodes, valkey_port, goredis):  # noqa: F811
    for port in (valkey_port, nodes[0].resp_port):
        assert run(tmp_path, goredis, f"127.0.0.1:{port}") == ""


# ---- build caches ----


@pytest.fixture
def node(new_node, tmp_path):
    tokens = "admin admin\nbuilder write prefix=bazel/ prefix=gradle/\n"
    return new_node("-auth-token-file", token_file(tmp_path, tokens))


def is_shared(node, tmp_path, files, command, output):
    """Builds on two machines. The output is random, so the second has it only from the cache."""
    outputs = []
    for machine in (tmp_path / "1", tmp_path / "2"):
        for name, text in files.items():
            (machine / name).parent.mkdir(exist_ok=True)
            (machine / name).write_text(text)
        assert hits(node) == 0
        run(machine, *command(machine))
        outputs.append((machine / output).read_bytes())
        assert keys(node)
    return len(outputs[0]) == 1_000_000 and outputs[0] == outputs[1] and hits(node) > 0


def test_bazel(node, tmp_path):
    files = {
        ".bazelrc": f"""
build --remote_cache={node.url("/v1/objects/bazel")} --remote_download_all
build --remote_header="Authorization=Bearer builder"
# The rest only keeps it from downloading rules.
common --registry=file://%workspace%/none --repository_disable_download
common --override_repository=bazel_tools=%workspace%/tools
build --host_platform=//:any --platforms=//:any
""",
        "MODULE.bazel": "",
        "tools/MODULE.bazel": 'module(name = "bazel_tools")',
        "BUILD": 'load(":noise.bzl", "noise")\nplatform(name = "any")\nnoise(name = "noise")\n',
        "noise.bzl": """
def _noise(ctx):
    out = ctx.actions.declare_file("noise.bin")
    ctx.actions.run_shell(outputs = [out], command = "head -c 1000000 /dev/urandom >" + out.path)
    return DefaultInfo(files = depset([out]))

noise = rule(_noise)
""",
    }

    def command(machine):
        return "bazel", "--batch", f"--output_base={machine}.out", "build", "//:noise"

    assert is_shared(node, tmp_path, files, command, "bazel-bin/noise.bin")


def test_gradle(node, tmp_path):
    files = {
        "settings.gradle": f"""
rootProject.name = "test"
buildCache {{
    remote(HttpBuildCache) {{
        url = "{node.url("/v1/objects/gradle/")}"
        push = true
        allowInsecureProtocol = true
        credentials {{ username = "any"; password = "builder" }}
    }}
}}
""",
        "build.gradle": """
tasks.register("noise") {
    def out = file("noise.bin")
    outputs.file(out)
    outputs.cacheIf { true }
    doLast {
        def bytes = new byte[1000000]
        new Random().nextBytes(bytes)
        out.bytes = bytes
    }
}
""",
    }

    def command(machine):
        options = ("--no-daemon", f"--gradle-user-home={machine}.home")
        return "gradle", *options, "--build-cache", "noise"

    assert is_shared(node, tmp_path, files, command, "noise.bin")
