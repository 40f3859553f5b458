"""`orbitkv run` with real managers. engine/test_one_command.py has the real engines."""

import ast
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from kvharness import ROOT, manager_binary, wait_for
from kvhosts import private_network
from kvmachines import Machine
from kvpeers import PATIENT, restored

from orbitkv import cli
from orbitkv.cli._engine_flags import Command
from orbitkv.cli._manager import Failure
from orbitkv.cli._supervisor import LOG_BYTES, pause_s

VLLM, SGLANG = "vllm serve m", "python -m sglang.launch_server --model-path m"
TRANSFER, BACKEND = "--kv-transfer-config", "--hicache-storage-backend-extra-config"
DECODE_CACHE = "--disaggregation-decode-enable-radix-cache"
ENGINE = """
import json, os, signal, sys, orbitkv
blocks = orbitkv.connect(lazy=True, timeout=30).namespace("model", 4)
found = blocks.lookup([b"key"])
blocks.save([b"key"], b"data")
children = open(f"/proc/self/task/{os.getpid()}/children").read()
gpus = os.environ.get("CUDA_VISIBLE_DEVICES")
print(json.dumps({"found": found, "words": sys.argv[1:], "children": children, "gpus": gpus}))
"""


def added(line):
    return Command(shlex.split(line)).added


def documented(start):
    """The flags that the manual shows, from this word to the end of their block."""
    page = "".join((ROOT / f"docs/reference/kv/{n}.md").read_text() for n in ("engines", "sglang"))
    return re.search(rf"^ *{re.escape(start)}.*?(?=\n\n|\n```)", page, re.M | re.S)[0]


def test_the_flags_are_those_of_the_manual():
    assert added(VLLM) == [TRANSFER, documented('{"kv_connector": "OrbitKVConnector"')]
    flags = shlex.split(documented("--page-size 64").replace("\\\n", ""))
    assert added(SGLANG) == added("numactl -N 0 /opt/bin/sglang serve m") == flags


@pytest.mark.parametrize("flag", [f"{TRANSFER} ", "--kv_transfer_config=", "--kv-transfer "])
def test_the_users_connector_settings_are_completed(flag):
    given = {"kv_role": "kv_producer", "kv_connector_extra_config": {"orbitkv.share": "ranks"}}
    words = Command(shlex.split(f"{VLLM} {flag}'{json.dumps(given)}' --port 1")).words
    assert words[:-1] == [*VLLM.split(), "--port", "1", TRANSFER]
    assert json.loads(words[-1]) == json.loads(added(VLLM)[1]) | given


def test_dotted_settings_and_nested_connectors_are_kept():
    names = added(f"{VLLM} {TRANSFER}.kv_role kv_consumer")[::2]
    assert names == [f"{TRANSFER}.kv_connector", f"{TRANSFER}.kv_connector_module_path"]
    assert added(f"{VLLM} --kv-transfer.kv_role=kv_consumer")[0] == "--kv-transfer.kv_connector"
    inner = {"connectors": [{"kv_connector": "OrbitKVConnector"}]}
    outer = {"kv_connector": "MultiConnector", "kv_connector_extra_config": inner}
    assert added(f"{VLLM} {TRANSFER} '{json.dumps(outer)}'") == []


@pytest.mark.parametrize(
    ("flags", "absent"),
    [
        ("--page-size=16", ["--page-size"]),
        ("--hicache-size 20", ["--hicache-ratio"]),
        ("--hicache-host-memory-mode cache", ["--hicache-ratio", "buffer_only"]),
        (f"--disaggregation-mode decode {DECODE_CACHE}", ["--hicache-ratio", "buffer_only"]),
        ("""--unified-cache-external-linker-config '{"linker": "OrbitKVLinker"}'""", [BACKEND]),
    ],
)
def test_sglang_keeps_the_users_choices(flags, absent):
    assert set(absent) <= set(added(SGLANG)) - set(added(f"{SGLANG} {flags}"))


def test_the_engines_files_count_like_flags(tmp_path):
    config, extra = tmp_path / "config.yaml", tmp_path / "extra.json"
    config.write_bytes(b"\xef\xbb\xbfpage_size: 16\r\ndisable-radix-cache: false\r\n")
    extra.write_text('{"orbitkv.bootstrap_socket": "/a"}')
    command = Command([*SGLANG.split(), "--config", str(config), BACKEND, f"@{extra}"])
    assert "--page-size" not in command.added and command.names_socket
    assert json.loads(command.words[-1])["orbitkv.bootstrap_socket"] == "/a"
    config.write_text("kv-transfer-config:\n  kv_connector: NixlConnector\n")
    with pytest.raises(Failure, match="NixlConnector"):
        added(f"{VLLM} --config {config}")
    assert added(f"{VLLM} --config={config}") == added(VLLM), "vLLM does not read that file"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (f"""-- {VLLM} {TRANSFER} '{{"kv_connector": "NixlConnector"}}'""", "MultiConnector"),
        (f"-- {VLLM} {TRANSFER}.kv_connector=NixlConnector", "MultiConnector"),
        (f"-- {VLLM} {TRANSFER} '{{'", "not JSON"),
        (f"-- {VLLM} {TRANSFER} []", "JSON object"),
        (f"-- {VLLM} --kv_offloading_size 4", "--kv-offloading-size conflicts"),
        (f"-- {VLLM} --config /absent.yaml", "/absent.yaml"),
        (f"-- {SGLANG} --hicache-storage-backend mooncake", "--hicache-storage-backend conflicts"),
        (f"""-- {SGLANG} {BACKEND} '{{"module_path": "other"}}'""", "another storage backend"),
        (f"-- {SGLANG} --disable-radix-cache", "--disable-radix-cache conflicts"),
        (f"-- {SGLANG} --disaggregation-mode decode", DECODE_CACHE),
        ("-- sh -c 'vllm serve m'", "separate words"),
        ("-- /absent/vllm serve m", "cannot find '/absent/vllm'"),
        (f"--pool-size 1gb {VLLM}", "put -- before the engine's command"),
    ],
)
def test_a_command_that_cannot_work_is_refused_by_name(capsys, line, cause):
    assert cli.main(["run", *shlex.split(line)]) == 2
    assert cause in capsys.readouterr().err


@pytest.fixture
def machine(kv):
    kv.enter_context(private_network())
    machine = Machine(kv)
    machine.env |= {"PYTHONPATH": str(ROOT / "python")}
    machine.env |= {"ORBITKV_CACHE_MANAGER_BINARY": str(manager_binary())}
    machine.env |= {"ORBITKV_POOL_SIZE": "16mb", "ORBITKV_DEVICES": "none"}
    return machine


def line(*flags):
    orbitkv_run = [sys.executable, "-m", "orbitkv", "run", *flags, "--"]
    return [*orbitkv_run, sys.executable, "-c", ENGINE, *VLLM.split()]


def orbitkv(machine, *words, **options):
    return machine.run(sys.executable, "-m", "orbitkv", *words, **options)[0]


def manager_pid(machine):
    """None while no manager answers."""
    program = "from orbitkv.cli import _local; print((m := _local.find()) and m.pid)"
    return ast.literal_eval(machine.run(sys.executable, "-c", program)[0])


@pytest.mark.needs("network", "mounts")
def test_engines_share_one_manager_that_outlives_them(machine):
    both = [machine.start(*line(), CUDA_VISIBLE_DEVICES="3") for _ in range(2)]
    outputs, logs = zip(*(each.communicate(timeout=120) for each in both), strict=True)
    assert "".join(logs).count("starting a manager") == 1, logs
    assert all("`orbitkv stop` stops it" in log and "warning" not in log for log in logs), logs
    for output in outputs:
        seen = json.loads(output)
        assert seen["words"] == [*VLLM.split(), *added(VLLM)]
        assert (seen["children"], seen["gpus"]) == ("", "3")
    assert f"adding {shlex.join(added(VLLM))}" in logs[0]
    pid = manager_pid(machine)
    assert "CUDA_VISIBLE_DEVICES" not in machine.run("cat", f"/proc/{pid}/environ")[0]

    output, log = machine.run(*line("--pool-size=32mb"))
    assert json.loads(output)["found"] == 1
    assert "a pool of 16.0 MiB" in log and "--pool-size is 16mb, not 32mb" in log
    assert orbitkv(machine, "stop") == "the manager has stopped\n"
    assert not re.search("sock|control", machine.run("ls", "/tmp")[0])
    assert orbitkv(machine, "stop") == "no manager is running\n"
    larger = line("--pool-size=32mb", "--addr=127.0.0.1:20055")
    output, log = machine.run(*larger, ORBITKV_POOLSIZE="1gb")
    assert json.loads(output)["found"] == 0
    assert "a pool of 32.0 MiB" in log and re.search("warns: .*ORBITKV_POOLSIZE", log)
    assert "stopping" in machine.run("sh", "-c", "cat /tmp/orbitkv-manager-*.log.1")[0]
    assert "warning" not in machine.run(*larger)[1]
    log = machine.run(*line(), ORBITKV_POOL_SIZE="32mb", ORBITKV_POOLING="off")[1]
    assert "settings: --addr is 127.0.0.1:20055, not unset; --pooling is unset, not off\n" in log


def test_restarts_back_off_and_are_limited_to_five_in_an_hour():
    restarts_s, now_s = [], 0
    for _ in range(11):
        now_s += pause_s(restarts_s, now_s)
        restarts_s.append(now_s)
    assert restarts_s[:6] == [1, 3, 7, 15, 31, 3601]
    assert all(
        late - early >= 3600 for early, late in zip(restarts_s, restarts_s[5:], strict=False)
    )
    assert pause_s(restarts_s, now_s + 3600) == 1


@pytest.mark.needs("network", "mounts")
def test_a_crashed_manager_is_started_again_but_not_after_stop(machine):
    def crash():
        machine.run("sh", "-c", f"kill -9 {manager_pid(machine)}")

    machine.run(*line("--log-level=error"))
    first = manager_pid(machine)
    crash()
    wait_for(lambda: manager_pid(machine) not in (None, first), "the restart")
    assert "using this host's manager" in machine.run(*line("--log-level=error"))[1]
    crash()
    orbitkv(machine, "stop")
    assert not re.search("sock|control", machine.run("ls", "/tmp")[0])
    machine.run("sh", "-c", "flock -n /tmp/orbitkv-manager-*.log true")  # Nobody is left.


@pytest.mark.needs("network", "mounts")
def test_a_second_container_on_one_network_has_its_own_manager(kv, machine):
    other = Machine(kv, "other")
    other.env = machine.env | {"ORBITKV_POOL_SIZE": "8mb"}
    machine.run(*line())
    other.run(*line("--bootstrap-socket=/tmp/named.sock", "--pooling=off"))
    other.env["ORBITKV_BOOTSTRAP_SOCKET"] = "/tmp/named.sock"
    status = orbitkv(other, "status")
    assert "/ 8.0 MiB" in status and "127.0.0.1:9091 is taken" in status
    assert "/ 16.0 MiB" in orbitkv(machine, "status")
    orbitkv(machine, "stop")
    wait_for(lambda: "is taken" not in orbitkv(other, "status"), "the default port")
    assert "/ 8.0 MiB" in orbitkv(other, "status", "--manager=127.0.0.1:9091")


@pytest.mark.needs("network", "mounts")
def test_an_older_manager_is_named(kv, machine):
    version = subprocess.check_output([manager_binary(), "--version"]).split()[1]
    older, old = b"0.0.1".ljust(len(version), b"1"), kv.directory / "old-manager"
    old.write_bytes(Path(manager_binary()).read_bytes().replace(version + b"\0", older + b"\0"))
    old.chmod(0o755)
    kv.callback(old.unlink)
    machine.run(*line(), ORBITKV_CACHE_MANAGER_BINARY=str(old))
    warning = f"of release {older.decode()}, but {version.decode()} is installed"
    assert warning in machine.run(*line())[1]
    assert f"WARNING version: the manager is {warning}" in orbitkv(machine, "doctor")


@pytest.mark.needs("network", "mounts")
def test_another_users_dead_socket_is_left_alone(machine):
    program = """import os, socket; from orbitkv.cli import _host_manager
socket.socket(socket.AF_UNIX).bind(_host_manager.DEFAULT_SOCKET)
print(_host_manager.choose_socket())
os.geteuid = lambda: 1
print(_host_manager.choose_socket())"""
    own = f"/tmp/orbitkv-50055-uid{os.geteuid()}.sock"
    assert machine.run(sys.executable, "-c", program)[0].split() == ["/tmp/orbitkv-50055.sock", own]


# It saves, and after SIGTERM once more, which needs its manager.
SERVER = """
import signal, sys, orbitkv
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGUSR1})
blocks = orbitkv.connect(timeout=30).namespace("model", 4)
print(blocks.save([b"early"], b"data"), flush=True)
print(signal.sigwait({signal.SIGTERM, signal.SIGUSR1}).name, flush=True)
signal.sigwait({signal.SIGTERM})
print(blocks.save([b"late"], b"more"), flush=True)
sys.exit(7)
"""
PASSING_SCRIPT = """
"$@" & child=$!; trap 'kill -USR1 $child' USR1; trap 'kill $child' TERM
until wait $child; code=$?; [ $code -lt 128 ]; do :; done; exit $code
"""


@pytest.mark.needs("network", "mounts")
@pytest.mark.parametrize("inits", [0, 1, pytest.param(2, marks=pytest.mark.long)])
def test_a_containers_stop_waits_for_the_engine_and_migrates_the_blocks(kv, machine, inits):
    init = ["sh", "-c", PASSING_SCRIPT, "sh"] * inits
    etcd = kv.etcd()
    peer = kv.member(etcd, "peer", ["peer"], "--catalog-placement=auto", *PATIENT)
    words = [*line(f"--etcd-endpoints={etcd.endpoint}", *PATIENT)]
    words[words.index(ENGINE)] = SERVER
    container = machine.start("setsid", "unshare", "-pf", "--mount-proc", *init, *words)
    assert container.stdout.readline() == "1\n"
    peer.wait_metric("orbitkv_membership_members", 2)
    first = container.pid
    for _ in ("unshare", "process 1"):
        first = int(Path(f"/proc/{first}/task/{first}/children").read_text())
    os.kill(first, signal.SIGUSR1)
    assert container.stdout.readline() == "SIGUSR1\n"
    os.kill(first, signal.SIGTERM)
    output, log = container.communicate(timeout=120)
    assert (container.returncode, output) == (7, "1\n"), log
    assert list(etcd.entries("/orbitkv/v1/orbitkv/members/")) == [
        "/orbitkv/v1/orbitkv/members/peer"
    ]
    assert restored(peer.connect().namespace("model", 4), [b"early", b"late"]) == b"datamore"


# It restarts one of two engines, kills the manager, and waits for `run` to report that.
RESTARTING_SCRIPT = """
mkfifo /tmp/first /tmp/second
"$@" >/tmp/first & first=$!; exec 3</tmp/first; read -r _ <&3
"$@" >/tmp/second 2>/tmp/output & exec 4</tmp/second; read -r _ <&4
kill -USR1 $first; read -r _ <&3; kill $first; wait $first
"$1" -c 'import orbitkv; print(orbitkv.connect(timeout=30).namespace("model", 4).lookup([b"late"]))'
"$1" -c 'import os; from orbitkv.cli import _local; os.kill(_local.find().pid, 9)'
until grep -q 'the manager has ended with signal 9' /tmp/output; do sleep 0.1; done
"""


@pytest.mark.needs("network", "mounts")
def test_an_engines_end_leaves_the_pool_and_a_crash_reaches_the_containers_output(machine):
    words = line()
    words[words.index(ENGINE)] = SERVER
    container = ["setsid", "-w", "unshare", "-pf", "--mount-proc"]
    output, log = machine.run(*container, "sh", "-c", RESTARTING_SCRIPT, "sh", *words)
    assert output == "1\n" and "saves its blocks" not in log, log


@pytest.mark.needs("network", "mounts")
def test_tmpdir_stands_in_for_a_read_only_tmp(machine):
    machine.run("sh", "-ec", "mkdir /run/scratch; mount -o remount,bind,ro /tmp")
    machine.env |= {"TMPDIR": "/run/scratch", "XDG_STATE_HOME": "/run/scratch"}
    assert "logs to /run/scratch/" in machine.run(*line())[1]
    assert json.loads(machine.run(*line())[0])["found"] == 1
    assert orbitkv(machine, "stop") == "the manager has stopped\n"


@pytest.mark.long
@pytest.mark.needs("network", "mounts")
def test_the_log_has_a_size_limit(machine):
    machine.run(*line())
    log = f"/tmp/orbitkv-manager-{os.geteuid()}.log"
    machine.run("sh", "-c", f"head -c {2 * LOG_BYTES} /dev/zero >>{log}")
    wait_for(lambda: int(machine.run("stat", "-c%s", log)[0]) < LOG_BYTES, "the rotation")
    assert int(machine.run("stat", "-c%s", f"{log}.1")[0]) == LOG_BYTES


TERMINAL = "import pty, sys; pty.spawn(sys.argv[1:])"
INIT = [sys.executable, "-c", "import subprocess, sys; subprocess.call(sys.argv[1:])"]


@pytest.mark.long
@pytest.mark.needs("network", "mounts")
@pytest.mark.parametrize(
    ("first", "says"),
    [(["bash", "--norc", "-ic", '"$@"; true', "-"], "outlives"), (INIT, "saves its blocks")],
    ids=["interactive shell", "init"],
)
def test_with_a_terminal_only_a_containers_command_stays_the_engines_parent(machine, first, says):
    container = ["unshare", "-pf", "--mount-proc", *first]
    assert says in machine.run(sys.executable, "-c", TERMINAL, *container, *line())[0]


# As supervisord with killasgroup. The pipe ends when the engine's worker has.
GROUP_KILLER = """
import os, signal, subprocess, sys
run = subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE, start_new_session=True)
assert run.stdout.readline() == b"working\\n"
os.killpg(run.pid, signal.SIGKILL)
run.communicate(timeout=20)
"""


@pytest.mark.needs("network", "mounts")
def test_a_supervisor_that_kills_the_group_reaches_the_engines_workers(machine):
    words = line()
    words[words.index(ENGINE)] = "import os; os.system('echo working; exec sleep 600')"
    container = ["setsid", "-w", "unshare", "-pf", "--mount-proc"]
    machine.run(*container, sys.executable, "-c", GROUP_KILLER, *words)


@pytest.mark.needs("network", "mounts")
def test_the_pool_serves_until_etcds_name_resolves(kv, machine):
    etcd, hosts = kv.etcd(), kv.directory / "hosts"
    peer = kv.member(etcd, "peer", ["peer"], "--catalog-placement=auto", *PATIENT)
    hosts.write_text("127.0.0.1 localhost\n")
    machine.run("mount", "--bind", hosts, "/etc/hosts")
    machine.run("sh", "-c", "echo hosts: files >/tmp/nss; mount --bind /tmp/nss /etc/nsswitch.conf")
    log = machine.run(*line(f"--etcd-endpoints=http://late.test:{etcd.port}"))[1]
    assert "pool serves, but it is not ready: etcd's name does not resolve" in log
    assert "does not resolve" in orbitkv(machine, "status", status=1)
    hosts.write_text("127.0.0.1 localhost late.test\n")
    blocks = peer.connect().namespace("model", 4)
    wait_for(lambda: blocks.lookup([b"key"]), "the block to appear in the catalog")
    assert restored(blocks, [b"key"]) == b"data"


@pytest.mark.long
@pytest.mark.needs("network", "mounts")
def test_a_manager_that_is_refused_or_stopping_does_not_count(kv, machine):
    etcd = kv.etcd()
    peer = kv.member(etcd, "taken", ["taken"], "--catalog-placement=auto")
    joining = [f"--etcd-endpoints={etcd.endpoint}", "--drain-timeout-secs=8"]
    log = machine.run(*line(*joining, "--node-id=taken"))[1]
    assert re.search("not ready: .*already has a live registration", log), log
    orbitkv(machine, "stop")
    log = machine.run(*line(*joining, "--catalog-nodes=other"))[1]
    assert re.search("did not start: .*placement differs", log), log
    machine.run(*line(*joining))
    first = manager_pid(machine)
    peer.wait_metric("orbitkv_membership_members", 2)
    peer.pause()  # The migration then takes its whole time.
    machine.run("sh", "-c", f"kill {first}")
    log = machine.run(*line(*joining))[1]
    peer.resume()
    assert "starting a manager" in log and manager_pid(machine) not in (None, first)


SERVICE = """mkdir -p /run/systemd/system /run/etc/systemd/system; mount --bind /run/etc /etc
echo root:x:0:0::/:/bin/sh >/etc/passwd; touch /etc/systemd/system/orbitkv-cache-manager@.service"""


@pytest.mark.needs("network", "mounts")
@pytest.mark.parametrize(
    ("before", "flag", "says"),
    [
        ("", "--pool-size=1000tb", "did not start: .*pass a smaller --pool-size"),
        ("", "--pool-sice=1gb", "did not start: .*did you mean --pool-size"),
        ("", "--bootstrap-socket=/tmp/other", "starting no manager"),
        ("", "--bootstrap-socket=/tmp/orbitkv-50055.sock", "starting no manager"),
        ("mkdir /run/orbitkv", "--pooling=on", "a manager's container"),
        (SERVICE, "--pooling=on", "systemctl enable --now orbitkv-cache-manager@"),
        (
            "touch /tmp/a; ln /tmp/a /tmp/orbitkv-manager-$(id -u).log",
            "--pooling=on",
            "another user",
        ),
    ],
    ids=["large", "misspelt", "socket", "default socket", "container", "service", "linked log"],
)
def test_the_engine_runs_where_no_manager_starts(machine, before, flag, says):
    machine.run("sh", "-ec", before)
    output, log = machine.run(*line(flag))
    assert re.search(says, log), log
    assert json.loads(output)["words"][-2:] == added(VLLM)
    assert "sock" not in machine.run("ls", "/tmp")[0]
