"""ocachecli cp, exists, ls, info, expire, conditions and --json."""

import base64
import contextlib
import fcntl
import json
import os
import pty
import random
import signal
import socket
import subprocess

import pytest
from cli import Cli, clean_env
from harness import wait_for

MIB = 1 << 20


@pytest.fixture
def cli(node):
    return Cli(f"127.0.0.1:{node.grpc_port}")


@pytest.fixture
def dead():
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        yield Cli(f"127.0.0.1:{refusing.getsockname()[1]}")


def files_in(folder):
    return {
        os.path.relpath(os.path.join(parent, name), folder): (folder / parent / name).read_bytes()
        for parent, _, names in os.walk(folder)
        for name in names
    }


def on_terminal(cli, *args):
    """Standard output and standard error together."""
    ours, theirs = pty.openpty()
    shown = b""
    with subprocess.Popen(cli.command(*args), stdout=theirs, stderr=theirs, env=clean_env()):
        os.close(theirs)
        with contextlib.suppress(OSError):  # the program has ended
            while data := os.read(ours, 65536):
                shown += data
    os.close(ours)
    return shown.decode()


def test_one_file(cli, client, key, tmp_path):
    value = random.randbytes(3 * MIB)
    (tmp_path / "a.bin").write_bytes(value)
    said = cli.ok("cp", tmp_path / "a.bin", f"ocache:{key}", "--ttl=1h", "--content-type=a/b")
    assert said == b"Copied 1 file, 3145728 bytes\n" and client.get(key + "a.bin") == value
    stat = json.loads(cli.ok("stat", key + "a.bin", "--json"))
    assert stat["content_type"] == "a/b" and stat["expires"]
    cli.ok("cp", tmp_path / "a.bin", f"ocache:{key}b")
    cli.ok("cp", f"ocache:{key}b", tmp_path)
    cli.ok("cp", f"ocache:{key}b", tmp_path / "c")
    assert "key not found" in cli.fails("cp", f"ocache:{key}none", tmp_path / "c")
    assert "No such file" in cli.fails("cp", f"ocache:{key}b", f"{tmp_path}/none/")
    assert "No such file" in cli.fails("cp", tmp_path / "none", f"ocache:{key}")
    assert "add --recursive" in cli.fails("cp", tmp_path, f"ocache:{key}")
    assert "use 'put' and 'get'" in cli.fails("cp", f"ocache:{key}b", "-")
    for pair in (("a", "b"), ("ocache:a", "ocache:b"), ("ocache:a", "")):
        assert "must be a path" in cli.fails("cp", *pair)
    assert files_in(tmp_path) == dict.fromkeys(["a.bin", "b", "c"], value)


def test_a_folder_both_ways(cli, client, key, tmp_path):
    files = {"a": b"1", ".hidden": b"", "x/y/é\n z": random.randbytes(MIB), "x/" + "n" * 255: b"2"}
    source = tmp_path / "source"
    for name, data in files.items():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_bytes(data)
    (source / "link").symlink_to(source)
    os.mkfifo(source / "pipe")
    r = cli("cp", "-r", source, f"ocache:{key}d", "--json")
    assert json.loads(r.stdout) == {"files": 4, "bytes": MIB + 2, "failed": 0}
    assert r.returncode == 0 and r.stderr.count("not a regular file") == 2
    assert client.list_all(key) == sorted(f"{key}d/{name}" for name in files)
    client.put(key + "d2", b"beside the folder")
    cli.ok("cp", "-r", f"ocache:{key}d", tmp_path / "target")
    assert files_in(tmp_path / "target") == files
    assert "no key has this prefix" in cli.fails("cp", "-r", f"ocache:{key}e", tmp_path / "none")
    assert not (tmp_path / "none").exists()


def test_more_files_and_bytes_than_fit_in_flight(cli, client, key, tmp_path):
    sizes = [*range(200), *[MIB] * 6, MIB - 1, MIB + 1, 3 * MIB]
    random.Random(1).shuffle(sizes)
    files = {f"{number:03}": random.randbytes(size) for number, size in enumerate(sizes)}
    (tmp_path / "source").mkdir()
    for name, data in files.items():
        (tmp_path / "source" / name).write_bytes(data)
    counts = {"files": len(sizes), "bytes": sum(sizes), "failed": 0}
    upload = "cp", "-r", tmp_path / "source", f"ocache:{key}", "--json"
    assert json.loads(cli.ok(*upload, "--content-type=a/b")) == counts
    assert json.loads(cli.ok("cp", "-r", f"ocache:{key}", tmp_path / "target", "--json")) == counts
    assert files_in(tmp_path / "target") == files
    listed = json.loads(cli.ok("ls", "-l", key, "--json"))
    expected = [(key + name, len(data), "a/b") for name, data in files.items()]
    assert [(each["key"], each["size"], each["content_type"]) for each in listed] == expected
    for limit in (1, 64, 100):
        assert json.loads(cli.ok("ls", "-l", key, "--json", f"--limit={limit}")) == listed[:limit]


def test_an_outage_is_reported_once(dead, tmp_path):
    for number in range(100):
        (tmp_path / str(number)).touch()
    r = dead("cp", "-r", tmp_path, "ocache:k", "--json")
    assert json.loads(r.stdout) == {"files": 0, "bytes": 0, "failed": 1}
    assert r.returncode == 1 and r.stderr.count("Copy failed") == 1


def test_a_file_is_stored_whole_if_its_size_is_wrong(cli, client, key):
    cli.ok("cp", "-r", "/proc/sys/kernel/random", f"ocache:{key}")
    with open("/proc/sys/kernel/random/boot_id", "rb") as file:
        assert client.find(key + "boot_id") == file.read()


def test_a_value_that_grows_during_a_download_is_not_cut(node, cli, client, key, tmp_path):
    """The errors for the first keys fill the pipe, after the stat of the last key."""
    for number in range(10):
        client.put(f"{key}a{number}/../{'x' * 1000}", bytes(MIB))
    client.put(key + "last", b"short")
    stats = 'ocache_rpc_requests_total{method="Stat",status="success"}'
    before = node.metrics().get(stats, 0)
    ours, theirs = os.pipe()
    os.write(theirs, bytes(fcntl.fcntl(theirs, fcntl.F_GETPIPE_SZ)))
    command = cli.command("cp", "-r", f"ocache:{key}", tmp_path)
    with subprocess.Popen(command, stderr=theirs, env=clean_env()):
        os.close(theirs)
        with open(ours, "rb") as errors:
            wait_for(lambda: node.metrics().get(stats) == before + 11)
            client.put(key + "last", b"much longer than before")
            errors.read()
    assert files_in(tmp_path) == {"last": b"much longer than before"}


def test_no_key_leads_out_of_the_folder(cli, client, key, tmp_path):
    target, outside = tmp_path / "in" / "target", tmp_path / "outside"
    target.mkdir(parents=True)
    outside.mkdir()
    (outside / "file").write_bytes(b"kept")
    (target / "folder-link").symlink_to(outside)
    (target / "file-link").symlink_to(outside / "file")
    bad = ["", ".", "..", "../up", "a/../../up", f"{outside}/absolute", "a//b", "a/", "zero\0/x"]
    bad += ["folder-link/file", "folder-link/new/file", "good/below", "n" * 256]
    for name in [*bad, "file-link", "good", "..."]:
        client.put(key + name, b"new")
    r = cli("cp", "-r", f"ocache:{key}", target, "--json")
    assert r.returncode == 1 and json.loads(r.stdout)["failed"] == len(bad)
    assert "not a safe file name" in cli.fails("cp", f"ocache:{key}..", target)
    copied = {f"in/target/{name}": b"new" for name in ("file-link", "good", "...")}
    assert files_in(tmp_path) == {"outside/file": b"kept", **copied}


def test_a_failed_download_leaves_the_old_file(cli, client, key, tmp_path):
    client.put(key + "file", bytes(2 * MIB))
    (tmp_path / "file").write_bytes(b"old")
    for args in (
        ["-r", f"ocache:{key}", tmp_path],
        [f"ocache:{key}file", tmp_path / "file"],
    ):
        limited = ["sh", "-c", 'trap "" XFSZ; ulimit -f 100; exec "$@"', "sh"]
        r = subprocess.run([*limited, *cli.command("cp", *args)], capture_output=True, timeout=120)
        assert r.returncode == 1 and b"File too large" in r.stderr
        assert files_in(tmp_path) == {"file": b"old"}


@pytest.mark.parametrize("mode", [0o700, 0o666])
def test_a_replaced_file_keeps_its_permissions(cli, client, key, tmp_path, mode):
    client.put(key + "file", b"new")
    file = tmp_path / "file"
    for args in (
        ["cp", "-r", f"ocache:{key}", tmp_path],
        ["cp", f"ocache:{key}file", file],
        ["get", f"{key}file", "--output", file],
    ):
        file.write_bytes(b"old")
        file.chmod(mode)
        cli.ok(*args)
        assert (file.read_bytes(), file.stat().st_mode & 0o777) == (b"new", mode)


def test_a_replaced_link_gives_no_permissions(cli, client, key, tmp_path):
    client.put(key, b"new")
    target, link, fresh = (tmp_path / name for name in ("target", "link", "fresh"))
    target.touch()
    target.chmod(0o777)
    link.symlink_to(target)
    for path in (link, fresh):
        cli.ok("get", key, "--output", path)
    assert link.lstat().st_mode == fresh.lstat().st_mode


def test_ctrl_c_stores_nothing(cli, client, key, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with cli.start("cp", tmp_path / "pipe", f"ocache:{key}k", stdout=subprocess.PIPE) as process:
        with open(tmp_path / "pipe", "wb") as pipe:
            pipe.write(bytes(MIB))
            pipe.flush()
            process.send_signal(signal.SIGINT)
            assert process.wait(120) == 1
        assert process.stderr.read() == b"Copy cancelled\n"
    assert client.find(key + "k") is None


def test_terminals_get_a_bar_and_no_control_characters(cli, client, key, tmp_path):
    client.put(key + "a", bytes(MIB))
    client.put(key + "b\x1b]0;title\x07/..", b"")
    shown = on_terminal(cli, "cp", "-r", f"ocache:{key}", tmp_path)
    assert "\r\x1b[K[" in shown and "file 1 of 2" in shown and "Copied 1 file" in shown
    assert "file 1 of 1" in on_terminal(cli, "cp", "-r", tmp_path, f"ocache:{key}up")
    assert "\x1b" not in on_terminal(cli, "cp", "-r", tmp_path, f"ocache:{key}up", "--no-progress")
    for text in (shown.replace("\x1b[K", ""), on_terminal(cli, "ls", "-l", key)):
        assert "title" in text and "\x1b" not in text and "\x07" not in text


def test_exists(cli, dead, client, key):
    client.put(key, b"")
    assert cli.ok("exists", key) == b""
    assert cli.fails("exists", key + "none") == ""
    assert json.loads(cli("exists", key + "x", "--json").stdout) == {
        "key": key + "x",
        "exists": False,
    }
    for r in (
        dead("exists", key),
        dead("exists", key, "--mode", "cluster"),
        cli("exists"),
        cli("--timeout", "soon", "exists", key),
    ):
        assert r.returncode == 2 and r.stderr and not r.stdout


def test_conditions_and_expire(cli, dead, client, key):
    def refused(*args, **options):
        before = client.find(key)
        r = cli(*args, **options)
        assert r.returncode == 3 and "FailedPrecondition" in r.stderr and client.find(key) == before

    def stat():
        return json.loads(cli.ok("stat", key, "--json"))

    refused("put", key, "x", "--if-present")
    refused("del", key, "--if-present")
    assert "NotFound" in cli.fails("expire", key, "--ttl", "1h")
    first = json.loads(cli.ok("put", key, "1", "--if-absent", "--json"))["version"]
    refused("put", key, "--if-absent", stdin=bytes(3 * MIB))
    refused("put", key, "x", "--if-version", "0")
    assert cli.ok("put", key, "--if-version", str(first), stdin=b"2") == b"OK\n"
    refused("del", key, "--if-version", str(first))
    refused("expire", key, "--ttl", "1h", "--if-version", str(first))
    assert cli.ok("expire", key, "--ttl", "1h") == b"OK\n" and stat()["expires"]
    assert cli.ok("expire", key, "--no-expiry") == b"OK\n" and not stat()["expires"]
    for args in (
        ["expire", key],
        ["expire", key, "--ttl", "5", "--no-expiry"],
        ["put", key, "x", "--if-absent", "--if-present"],
        ["put", key, "x", "--version"],
        ["del", "--prefix", key, "--if-present"],
    ):
        assert cli.fails(*args).startswith("Error: ")
    assert "Unavailable" in dead.fails("put", key, "x", "--if-absent")
    assert client.get(key) == b"2"
    cli.ok("del", key, "--if-version", str(stat()["version"]))
    assert client.find(key) is None


def test_json(cli, client, key, tmp_path):
    def parsed(*args):
        return json.loads(cli.ok(*args, "--json"))

    sizes = (0, 1, 2, 3, MIB + 1)
    values = {f'{key}{i}"\n': random.randbytes(size) for i, size in enumerate(sizes)}
    for name, value in values.items():
        client.put(name, value)
        text = base64.b64encode(value).decode()
        assert parsed("get", name) == {"key": name, "value_base64": text, "size": len(value)}
    none, *found = parsed("mget", key, *values)
    assert none == {"key": key, "found": False}
    assert {v["key"]: base64.b64decode(v["value_base64"]) for v in found} == values
    assert parsed("get", name, "-o", tmp_path / "file") == {"key": name, "size": MIB + 1}
    assert cli("get", key, "--json").stdout == b""
    assert parsed("ls", key) == list(values)
    listed = parsed("ls", "-l", key)
    assert [(e["key"], e["size"], e["version"]) for e in listed] == [
        (v["key"], v["size"], v["version"]) for v in found
    ]
    assert parsed("del", name) == {"key": name}
    assert parsed("del", "--prefix", key) == {"deleted": 4, "dry_run": False}
    assert parsed("completion", "bash")["script"] == cli.ok("completion", "bash").decode()
    assert cli.ok("--version") == cli.ok("version")
    assert parsed("--version")["version"] == cli.ok("version").split()[2].decode()


def test_the_json_variable_is_the_flag(cli, key):
    env = clean_env(OCACHECLI_JSON="true")
    assert isinstance(json.loads(cli.ok("put", key, "v", env=env))["version"], str)
    for command in (["get", key], ["mget", key], ["version"], ["completion", "bash"]):
        assert cli.ok(*command, env=env) == cli.ok(*command, "--json")
    assert json.loads(cli.ok("stat", key, env=env))["size"] == 1


def test_info(new_node, dead):
    node = new_node("-max-disk-usage", "1GiB")
    cli = Cli(f"127.0.0.1:{node.grpc_port}")
    cli.ok("put", "a", "123")
    cli.ok("put", "b", "45")
    r = Cli(f"{cli.address},{dead.address}")("info", "--json")
    up, down = json.loads(r.stdout)
    assert (up["keys"], up["value_bytes"], up["disk_limit_bytes"]) == (2, 5, 1 << 30)
    assert r.returncode == 1 and down["address"] == dead.address and "refused" in down["error"]
    assert f"version  {up['version']}\nkeys     2\n" in cli.ok("info").decode()
    assert f"values   {up['value_bytes']} B\n" in cli.ok("info").decode()
    assert up["version"] == cli.ok("version").split()[2].decode()
