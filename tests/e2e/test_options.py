"""How `ocache` is configured: flags, environment, file, defaults; and that the documents tell the same."""

import os
import re
import select
import shutil
import subprocess

import pytest

from harness import ROOT, binary, pattern, wait_for
from privileges import private_mounts
from test_faults import small_volume  # noqa: F401

# The flags of OCache in Go that have an effect here, and their defaults; docs/reference/compatibility.md has the differences.
SEED_FLAGS = {
    "disk": None,  # the default depends on the machine: see test_default_directory
    "ttl": "0", "max-disk-usage": "0", "listen-addr": '"auto"', "listen-http": '"auto"', "v": "false",
    "request-logging": "false", "segment-size": "0", "cluster-enabled": "false", "node-id": '""',
    "cluster-addr": '":7000"', "seeds": '""', "advertise-addr": '""', "eviction-policy": "lru",
    "compaction-bytes-per-second": "16MiB", "fragmentation-threshold": "0.5", "disable-recompaction": "false",
}
# Flag, a value it takes, one it does not.
SEED_VALUES = [
    ("disk", "/x", None), ("ttl", "60", "soon"), ("threshold", "65536", "x"), ("compact-threshold", "67108864", "x"),
    ("segment-size", "268435456", "x"), ("compaction-threads", "1", "x"),
    ("compaction-bytes-per-second", "16777216", "x"), ("fragmentation-threshold", "0.05", "0.04"),
    ("eviction-policy", "fifo", "lfu"),
    ("recompaction-min-segment-age", "2h", "2"), ("recompaction-min-segments", "2", "x"),
    ("ttl-cleanup-interval", "1m", "1"), ("max-disk-usage", "0", "-1"), ("fd-cache-size", "10000", "x"),
    ("recovery-workers", "16", "x"), ("delete-batch-size", "1000", "x"), ("metadata-cache-size", "1073741824", "x"),
    ("metadata-background-jobs", "8", "x"), ("listen-addr", ":9000", None), ("listen-http", ":9001", None),
    ("node-id", "node1", None), ("cluster-addr", ":7000", None), ("seeds", "node2:7000,node3:7000", None),
    ("advertise-addr", "node1:9000", None),
]
SEED_BOOLEANS = ["disable-recompaction", "v", "request-logging", "epoch-compat"]


def run(*args, env=None, timeout=30):
    clean = {k: v for k, v in os.environ.items() if not k.startswith("OCACHE_")}
    clean.update(env or {})
    return subprocess.run([binary(), *args], capture_output=True, text=True, timeout=timeout, env=clean,
                          stdin=subprocess.DEVNULL)


def printed(*args, env=None):
    """{name: (value, origin)} of -print-config."""
    r = run(*args, "-print-config", env=env)
    assert r.returncode == 0 and r.stderr == "", r.stderr
    lines = [re.fullmatch(r"([a-z0-9-]+): (.*) # (.*)", line) for line in r.stdout.splitlines()]
    return {m[1]: (m[2], m[3]) for m in lines}


def help_flags():
    """{name: default as text} of -h."""
    text = run("-h").stdout
    found = re.findall(r"^  -([a-z0-9-]+)( \S+)?\n((?:      .*\n)+)", text, re.M)
    return {name: re.search(r"\(default\s+(\"[^\"]*\"|[^;)]*)", " ".join(body.split()))[1].strip('"')
            for name, _, body in found}


# ---- flags ----

@pytest.mark.parametrize("flag", ["listen-addr", "listen-http"])
def test_wrong_address(flag, node, tmp_path):
    r = run(f"-{flag}", "9000", "-check-config")
    assert r.returncode == 2
    assert r.stderr.startswith(f"ocache: flag -{flag}: '9000' is not an address: it is only a port")
    assert "127.0.0.1:9000" in r.stderr
    ports = {"listen-addr": "127.0.0.1:0", "listen-http": "127.0.0.1:0", flag: f"127.0.0.1:{node.http_port}"}
    r = run("-disk", str(tmp_path / "x"), *(a for name, value in ports.items() for a in (f"-{name}", value)))
    assert r.returncode == 1 and f"another process holds the port; stop it or pass -{flag})" in r.stderr


@pytest.mark.parametrize("flag,good,bad", SEED_VALUES, ids=[f[0] for f in SEED_VALUES])
def test_seed_flag(flag, good, bad):
    for form in ([f"-{flag}", good], [f"--{flag}={good}"]):
        r = run(*form, "-print-config" if flag == "disk" else "-check-config")  # only root could create /x
        assert r.returncode == 0, r.stderr
    if bad is not None:
        r = run(f"-{flag}", bad)
        assert r.returncode == 2 and r.stdout == ""
        first = r.stderr.splitlines()[0]
        assert first.startswith(f'ocache: bad value "{bad}" (flag -{flag}): ') and "expected" in first
        assert "\nUsage: ocache [flags]\n" in r.stderr


def test_seed_booleans_and_defaults():
    for flag in SEED_BOOLEANS:
        for form in (f"-{flag}", f"-{flag}=true", f"--{flag}=0"):
            assert run(form, "-check-config").returncode == 0
        assert run(f"-{flag}=maybe").returncode == 2
    now = printed()
    for flag, default in SEED_FLAGS.items():
        assert now[flag][1] == "default"
        assert default is None or now[flag][0] == default, flag


@pytest.mark.parametrize("args,says", [
    (["-dsk", "/x"], "unknown flag -dsk; did you mean -disk?"),
    (["-http-port", "1"], "unknown flag -http-port"),
    (["-cluster-enabled"], "flag -node-id is required with -cluster-enabled: a unique name"),
    (["-cluster-enabled", "-node-id", "a\tb"], 'bad value "a\tb" (flag -node-id): expected at most 256 bytes of UTF-8'),
    (["-cluster-enabled", "-node-id", "x" * 257], 'bad value "xxx'),
    (["-cluster-enabled", "-node-id=a", "-cluster-addr=7000"], 'bad value "7000" (flag -cluster-addr): '),
    (["-cluster-enabled", "-node-id=a", "-seeds=b:7000,c"], 'bad value "c" (flag -seeds): expected a comma-separated list of HOST:PORT'),
    (["-cluster-enabled", "-node-id=a", "-advertise-addr=:9000"],
     'bad value ":9000" (flag -advertise-addr): expected HOST:PORT that other machines can reach'),
    (["-cluster-enabled", "-node-id=a", "-heartbeat-interval=40s"], "-heartbeat-timeout must be a second or more"),
    (["-cluster-enabled", "-node-id=a", "-replication-factor=6"], 'bad value "6" (flag -replication-factor)'),
    (["-tokens=0"], 'bad value "0" (flag -tokens)'),
    (["-ttl"], "flag -ttl needs a value: a whole number, from 0 to 2147483647"),
    (["-sync=sometimes"], 'bad value "sometimes" (flag -sync): expected one of none interval always'),
    (["serve"], "unexpected argument 'serve'"),
])
def test_wrong_usage(args, says):
    r = run(*args)
    assert r.returncode == 2 and r.stdout == ""
    assert r.stderr.startswith(f"ocache: {says}"), r.stderr
    assert r.stderr.splitlines()[1:] == ["Usage: ocache [flags]", "Run 'ocache -h' for details."]


def test_help_and_version():
    for flag in ("-h", "-help", "--help"):
        r = run(flag)
        assert r.returncode == 0 and r.stderr == "" and r.stdout.startswith("Usage: ocache [flags]\n")
    # What surrounds the program does not matter here.
    r = run("-version", env={"OCACHE_TTL": "soon", "OCACHE_CONFIG": "/nowhere"})
    assert r.returncode == 0 and r.stderr == ""
    assert re.fullmatch(r"ocache version \S+\n  commit: \S+\n  built:  \S+\n", r.stdout)
    # A variable of this name is what images set to say what they hold.
    assert run("-check-config", env={"OCACHE_VERSION": "1.2.3"}).returncode == 0


# ---- the file ----

def test_file_precedence(tmp_path):
    file = tmp_path / "ocache.yaml"
    file.write_text("# of a test\nttl: 60\nmax_disk_usage: 30gb\nsync: always\n")
    env = {"OCACHE_CONFIG": str(file), "OCACHE_SYNC": "interval"}
    now = printed("-ttl", "7", env=env)
    assert now["ttl"] == ("7", "flag -ttl")
    assert now["sync"] == ("interval", "environment OCACHE_SYNC")
    assert now["max-disk-usage"] == ("30GiB", f"{file}:3")
    assert now["workers"] == ("0", "default")
    # The flag -config wins over the variable.
    (other := tmp_path / "other.yaml").write_text("ttl: 1\n")
    assert printed("-config", str(other), env=env)["max-disk-usage"] == ("0", "default")


def test_printed_configuration_reads_back(tmp_path):
    text = run("-disk", 'a "b" #c\n\u00e9', "-max-disk-usage=1536", "-keepalive-interval", "90s", "-v",
               "-listen-addr", "[::1]:0", "-print-config").stdout
    file = tmp_path / "printed.yaml"
    file.write_text(text)
    again = run("-config", str(file), "-print-config")
    assert again.returncode == 0

    def values(t):
        return [line[:line.rindex(" # ")] for line in t.splitlines()]
    assert values(again.stdout) == values(text)
    assert 'disk: "a \\"b\\" #c\\u000A\u00e9" # flag -disk' in text
    # Every option that is not an order or the way to the file is there.
    assert set(printed()) == set(help_flags()) - {
        "config", "print-config", "check-config", "completion", "version"}


@pytest.mark.parametrize("text,says", [
    ("tll: 3\n", ":1:1: key 'tll' is not an option; did you mean 'ttl'?"),
    ("ttl: 3\nttl: 4\n", ":2:1: key 'ttl' is already set in line 1"),
    ("ttl: [3]\n", ":1:6: key 'ttl' has a list as its value: expected a whole number, from 0 to 2147483647"),
    ("disk:\n  path: /x\n", ":2:3: key 'disk' has a mapping as its value: expected text"),
    ("v: 7\n", ":1:4: bad value \"7\" (key 'v'): expected true or false"),
    ("ttl: &x 3\n", ":1:6: key 'ttl': anchors (&name) are not supported"),
    ("ttl: 3\n---\nv: true\n", ":2:1: a second document"),
    ("ttl: 'x\n", ":2:1: found unexpected end of stream"),
    ("partition-count: 3\n", ":1:1: key 'partition-count' is not an option"),
])
def test_bad_file(tmp_path, text, says):
    file = tmp_path / "bad.yaml"
    file.write_text(text)
    r = run("-config", str(file), "-check-config")
    assert r.returncode == 2 and r.stdout == ""
    assert r.stderr.startswith("ocache: ") and f"bad.yaml{says}" in r.stderr


def test_unusable_files(tmp_path):
    def refused(path):
        r = run("-config", str(path), "-check-config")
        assert r.returncode == 2 and r.stdout == ""
        return r.stderr
    assert "cannot open" in refused(tmp_path / "nothing") and "(flag -config)" in refused(tmp_path / "nothing")
    assert "is not a regular file" in refused(tmp_path)
    os.mkfifo(tmp_path / "fifo")
    assert "is not a regular file" in refused(tmp_path / "fifo")  # and does not wait for a writer
    large = tmp_path / "large"
    large.write_bytes(b"#" * (1 << 20))
    assert run("-config", str(large), "-check-config").returncode == 0
    large.write_bytes(b"#" * ((1 << 20) + 1))
    assert "larger than 1 MiB" in refused(large)
    if os.geteuid() != 0:  # root may read everything
        large.chmod(0)
        assert "Permission denied" in refused(large)
    r = run("-check-config", env={"OCACHE_CONFIG": str(tmp_path)})
    assert r.returncode == 2 and "is not a regular file" in r.stderr


def test_ports_are_written_to_a_pipe_and_never_in_its_place(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    command = [binary(), "-disk", str(tmp_path / "data"), "-listen-addr", "127.0.0.1:0", "-listen-http", "127.0.0.1:0",
               "-ports-file", str(pipe)]
    unread = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert unread.returncode == 1 and "cannot write the ports file" in unread.stderr
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    node = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        os.set_blocking(reader, True)
        assert select.select([reader], [], [], 60)[0]
        assert f"pid={node.pid}" in os.read(reader, 4096).decode().split()
        assert pipe.is_fifo()
    finally:
        node.kill()
        node.wait()
        os.close(reader)


def test_node_runs_from_a_file(new_node, tmp_path):
    file = tmp_path / "node.yaml"
    file.write_text("ttl: 3600\nrequest-logging: true\n")
    node = new_node("-config", str(file), "-threshold", "1")
    with node.client() as c:
        c.put("a", b"b")
    log = wait_for(lambda: "Put" in node.log() and node.log(), what="the call in the log")
    assert f"config={file}" in log
    assert 'has no effect flag=threshold' in log


def test_no_bound_on_disk_is_the_volume(new_node, small_volume):  # noqa: F811
    """-max-disk-usage 0, the default: more is put than the volume of 24 MiB holds, and old values go."""
    n = new_node("-memory", "0", directory=small_volume / "data")
    with n.client() as c:
        for i in range(40):
            c.put(f"k{i}", pattern(1 << 20, i))
        assert c.get("k39") == pattern(1 << 20, 39) and c.find("k0") is None
    assert n.metrics()['ocache_cleaner_keys_deleted_total{reason="disk_limit"}'] > 0


# ---- the default directory ----

# Mounts an empty /var/cache, prepares it, and runs a node until it is ready. $1 is the program, $2 the
# preparation, $3 a folder for the ports, the rest are flags.
IN_PRIVATE = r"""
set -eu
program=$1 prepare=$2 out=$3
shift 3
mount -t tmpfs none /var/cache
eval "$prepare"
"$program" -listen-addr 127.0.0.1:0 -listen-http 127.0.0.1:0 -ports-file "$out/ports" "$@" 2>"$out/log" &
pid=$!
for i in $(seq 600); do
    grep -q ' ready ' "$out/log" && break
    [ -d "/proc/$pid" ] || break
    sleep 0.05
done
kill -TERM $pid 2>/dev/null || true
code=0
wait $pid || code=$?
cd /var/cache
find . -maxdepth 2 \( -name FORMAT -o -name keep \) | sort >"$out/found"
exit $code
"""


@pytest.mark.parametrize("prepare,flags,code,found,says", [
    (":", [], 0, ["./FORMAT"], None),
    ("mkdir apt; touch keep", [], 0, ["./keep", "./ocache/FORMAT"], "disk=/var/cache/ocache"),
    ("mkdir lost+found", [], 0, ["./FORMAT"], None),
    ("touch keep; mkdir ocache", [], 0, ["./keep", "./ocache/FORMAT"], "disk=/var/cache/ocache"),
    # One that was a node's stays it, whatever came into it later.
    ("printf 'ocache objects 1\\n' >FORMAT; touch keep", [], 0, ["./FORMAT", "./keep"], None),
    # The one that is asked for is not exchanged for another.
    ("touch keep", ["-disk", "/var/cache"], 1, ["./keep"],
     "pass -disk DIR with another one, such as a sub-directory of it"),
], ids=["empty", "foreign", "filesystem", "again", "ours", "asked"])
def test_default_directory(tmp_path, prepare, flags, code, found, says):
    unshare = private_mounts()
    env = {k: v for k, v in os.environ.items() if not k.startswith("OCACHE_")}
    r = subprocess.run([*unshare, "sh", "-c", f"cd /tmp; {IN_PRIVATE}", "sh", binary(), f"cd /var/cache; {prepare}",
                        str(tmp_path), *flags], env=env, capture_output=True, text=True, timeout=60)
    log = (tmp_path / "log").read_text()
    assert r.returncode == code, log + r.stderr
    assert (tmp_path / "found").read_text().split() == found
    other = "other programs use the default data directory"
    if says is None:
        assert other not in log
    else:
        assert says in log
        assert log.count(other) == (1 if code == 0 else 0)


def test_refused_directory_is_left_as_it_was(tmp_path):
    (tmp_path / "keep").write_text("mine")
    flags = ["-disk", str(tmp_path), "-listen-addr", "127.0.0.1:0", "-listen-http", "127.0.0.1:0"]
    r = run(*flags)
    assert r.returncode == 1 and "holds 'keep' and no FORMAT" in r.stderr
    assert os.listdir(tmp_path) == ["keep"] and (tmp_path / "keep").read_text() == "mine"
    # A lock that was there is somebody's.
    (tmp_path / "LOCK").write_text("")
    assert run(*flags).returncode == 1
    assert sorted(os.listdir(tmp_path)) == ["LOCK", "keep"]


# ---- the documents ----

def test_manuals_are_well_formed():
    if shutil.which("groff") is None:
        pytest.fail("no groff")
    for page in ("ocache.1", "ocachecli.1"):
        r = subprocess.run(["groff", "-man", "-Tutf8", "-ww", "-z", os.path.join(ROOT, "deploy", "man", page)],
                           capture_output=True, text=True, timeout=30)
        assert r.returncode == 0 and r.stderr == "", r.stderr
