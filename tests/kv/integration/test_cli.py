"""The `orbitkv` command against real managers."""

import gzip
import http.server
import json
import os
import pty
import socket
import subprocess
import sys
import threading

import pytest
from kvharness import DEADLINE_S, ROOT, hashes, payload, wait_for
from kvpeers import PATIENT, count_remote_hits, join, registration

import orbitkv

TRACE = [[1, 2, 3], [1, 2, 4, 5], [], [9, 2], [1, 2, 4]]  # 12 blocks, of which 2 + 3 hit
LINES = [json.dumps({"timestamp": 0, "hash_ids": ids}) for ids in TRACE]
LOCAL_CHECKS = ["ready", "socket", "engines", "DRAM"]


def run(manager, *words, **options):
    address = manager if isinstance(manager, str) else f"{manager.host}:{manager.http_port}"
    env = {"PYTHONPATH": str(ROOT / "python")}
    if not isinstance(manager, str):
        env["ORBITKV_BOOTSTRAP_SOCKET"] = manager.socket
    done = subprocess.run(
        [sys.executable, "-m", "orbitkv", *map(str, words), "--manager", address],
        env={**os.environ, **env, **options.pop("env", {})},
        **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options},
        text=True,
        timeout=2 * DEADLINE_S,
    )
    assert "Traceback" not in (done.stderr or ""), done.stderr
    return done


def problems(manager):
    done = run(manager, "doctor", "--json")
    found = {each["check"]: each["problem"] for each in json.loads(done.stdout)}
    assert done.returncode == any(found.values())
    return found


def warnings(manager):
    """The doctor must pass in spite of them."""
    done = run(manager, "doctor", "--json")
    assert done.returncode == 0, done.stdout
    return {each["check"]: each["warning"] for each in json.loads(done.stdout)}


def assert_problem(manager, check, text, well):
    found = problems(manager)
    assert text in found[check] and found[well] is None, found


def joined(kv, *node_ids, catalog_nodes):
    etcd = kv.etcd()
    return etcd, join(kv, etcd, node_ids, catalog_nodes, *PATIENT)


def test_status_shows_every_member_and_where_hits_came_from(kv):
    a, b = join(kv, kv.etcd(), "ab", ["a"], *PATIENT)
    keys, data = hashes(4), payload(4 * 256)
    a.connect().namespace("model", 256).save(keys[:3], data[:768])
    a.sync()
    blocks = b.connect().namespace("model", 256)
    count_remote_hits(b, blocks, keys, 3)

    result = json.loads(run(a, "status", "--json").stdout)
    first, second = result["members"]
    assert result["shards"] == ["a"] * 16 and result["absent_catalog_nodes"] == []
    assert (first["node_id"], first["blocks"], first["pool_used_bytes"]) == ("a", 3, 768)
    remote_hits = b.metric("orbitkv_cache_tier_block_requests_total", tier="remote")
    assert second["blocks_by_tier"]["remote"] == remote_hits
    assert sum(second["missed_blocks"].values()) == second["blocks_by_tier"]["miss"] > 0
    misses = second["misses_by_reason"]
    assert misses and misses == {
        r: b.metric("orbitkv_remote_misses_total", reason=r) for r in misses
    }
    done = run(a, "status")
    assert done.returncode == 0
    for text in (f"127.0.0.1:{b.grpc_port}", "768 B / 64.0 MiB", "0 1 2 3"):
        assert text in done.stdout
    local = run(b, "status", "--local").stdout
    assert "not asked" in local and all(reason in local for reason in misses)

    b.kill()
    assert "cannot reach" in json.loads(run(a, "status", "--json").stdout)["members"][1]["error"]


def test_a_standalone_manager(manager):
    assert "standalone manager" in run(manager, "status").stdout
    assert problems(manager) == dict.fromkeys(LOCAL_CHECKS)
    assert manager.metric("orbitkv_load_bytes_total") == 64 << 10
    done = run(manager, "doctor", "--socket", "/nowhere/\x1b[2J")
    assert done.returncode == 1 and "FAILED  DRAM: cannot reach" in done.stdout
    assert "\x1b" not in done.stdout


def test_a_local_socket_is_not_taken_for_a_remote_managers(kv):
    """The other host is imitated: here, the path of its socket leads to another manager."""
    remote, local = kv.manager(), kv.manager()
    # A manager makes a deleted socket again within 5 s, so the path is never free.
    link, target = kv.sockets / "link", kv.sockets / "target"
    link.symlink_to(target)
    link.replace(remote.socket)
    assert "run this command on the host of" in problems(remote)["DRAM"]
    target.symlink_to(local.socket)
    assert "belongs to another manager" in problems(remote)["DRAM"]
    done = run(remote, "bench")
    assert done.returncode == 1 and "belongs to another manager" in done.stderr
    assert local.metric("orbitkv_save_bytes_total") == 0


@pytest.mark.parametrize("policy", ["all", "reuse"])
def test_doctor_reads_from_the_ssd(kv, tmp_path, policy):
    flags = ["--ssd-cache-capacity=64mb", "--ssd-read-timeout-ms=60000"]
    manager = kv.manager(f"--ssd-cache-path={tmp_path}/ssd", f"--ssd-write-policy={policy}", *flags)
    assert problems(manager) == dict.fromkeys([*LOCAL_CHECKS, "SSD"])
    assert manager.metric("orbitkv_ssd_prefetch_bytes_total") == 64 << 10


def test_doctor_reads_from_each_peer_and_names_what_is_wrong(kv):
    etcd, (a, b, c) = joined(kv, "a", "b", "c", catalog_nodes=["b"])
    healthy = dict.fromkeys([*LOCAL_CHECKS, "catalog", "peer b", "peer c"])
    for manager in b, c:
        manager.sync()
    assert problems(a) == healthy
    assert a.metric("orbitkv_remote_fetch_bytes_total") >= 2 * (64 << 10)
    assert json.loads(run(a, "status", "--json").stdout)["namespaces"] == []

    c.kill()
    assert_problem(a, "peer c", "--addr does not answer", well="peer b")

    assert b.stop() == 0
    a.wait_metric("orbitkv_membership_members", 2)
    assert_problem(a, "catalog", "absent catalog nodes: b", well="ready")
    done = run(a, "status", "--local")
    assert done.returncode == 1 and "absent" in done.stdout

    etcd.kill()
    wait_for(lambda: not a.is_ready(), "the manager to miss etcd")
    assert_problem(a, "ready", "etcd", well="DRAM")


def test_a_probe_names_the_step_that_failed_and_can_be_abandoned(kv):
    etcd, (a,) = joined(kv, "a", catalog_nodes=["a"])
    b = kv.member(etcd, "b", ["a"], "--transfer-budget=1kb", "--membership-ttl-secs=120")
    a.wait_metric("orbitkv_membership_members", 2)
    b.sync()

    status, text = a.post("/cache/probe?node=b")
    assert (status, json.loads(text)) == (502, {"step": "transfer", "error": "source_budget"})
    stored = b.metric("orbitkv_cache_resident_blocks")
    for query, expected in {"": 404, "?node=a": 404, "?node=x": 404, "?peer=b": 400}.items():
        assert a.post(f"/cache/probe{query}")[0] == expected
    with socket.create_connection((a.host, a.http_port)) as caller:
        caller.sendall(b"POST /cache/probe?node=b HTTP/1.1\r\nHost: localhost\r\n\r\n")
        wait_for(lambda: b.metric("orbitkv_cache_resident_blocks") > stored, "the probe's block")
    a.wait_metric("orbitkv_transfer_completion_outstanding", 0)


def test_drop_lists_namespaces_and_drops_one(manager):
    cache = manager.connect(instance="engine")
    old, other = cache.namespace("old", 256), cache.namespace("other", 512)
    assert old.save([b"a"], bytes(256)) + other.save([b"a"], bytes(512)) == 2
    [row] = [line.split() for line in run(manager, "drop").stdout.splitlines() if "256 B" in line]
    assert row[1:] == ["256", "B", "1", "0", "engine"]
    assert [run(manager, "drop", name).returncode for name in ("a b", "0" * 12, row[0])] == [
        1,
        1,
        0,
    ]
    assert (old.lookup([b"a"]), other.lookup([b"a"])) == (0, 1)


def test_drop_warns_of_a_name_that_the_manager_does_not_have(manager):
    blocks = manager.connect().namespace("model", 256)
    assert blocks.save([b"a"], bytes(256)) == 1
    [listed] = json.loads(run(manager, "drop", "--json").stdout)
    mistyped = run(manager, "drop", "0" * 64)
    assert mistyped.returncode == 0 and "had no such namespace" in mistyped.stderr
    assert [run(manager, "drop", name).stderr for name in (listed["name"], "all")] == ["", ""]


def test_a_change_of_the_placement_that_waits_for_an_absent_node_is_reported(kv):
    etcd, (a, b) = joined(kv, "a", "b", catalog_nodes=["a"])
    b.kill()  # It stays a member until its lease ends.
    done = run(a, "placement", "set", "b", "--timeout=0.1")
    assert done.returncode == 1 and "waiting up to 0.1 s for the new nodes" in done.stderr
    etcd.call("lease/revoke", ID=registration(etcd, "b")["lease"])
    a.wait_metric("orbitkv_membership_members", 1)
    assert_problem(a, "catalog", "waits for absent nodes: b", well="ready")


def test_one_block_can_be_evicted(manager):
    blocks = manager.connect().namespace("model", 256)
    blocks.save([b"a/1", b"b"], bytes(512))
    for query in ("hash=", "key=b"):
        assert manager.post(f"/cache/memory/cleanup?{query}")[0] == 400
    assert json.loads(manager.post("/cache/memory/cleanup?hash=a%2F1")[1])["evicted_blocks"] == 1
    assert (blocks.lookup([b"a/1"]), blocks.lookup([b"b"])) == (0, 1)


def test_bench_moves_what_it_reports_and_shows_progress(manager):
    reader, terminal = pty.openpty()
    with open(reader, "rb", buffering=0) as screen, open(terminal, "wb") as stderr:
        words = ["bench", "--prompts=5", "--blocks=8", "--block-size=4 KiB", "--json"]
        result = json.loads(run(manager, *words, stderr=stderr).stdout)
        assert b"] " in screen.read(4096)
    assert (result["blocks"], result["restored_blocks"]) == (40, 40)
    assert manager.metric("orbitkv_load_bytes_total") == 40 * 4096
    assert all(call["median_us"] > 0 for call in result["calls"].values())


@pytest.mark.parametrize(
    "data",
    [
        "\n".join(LINES).encode(),
        (" \r\n".join(LINES) + "\r\n\r\n").encode("utf-8-sig"),
        "\r\n".join(LINES).encode("utf-16"),
        gzip.compress("\n".join(LINES).encode(), mtime=0),
    ],
    ids=["plain", "BOM and CRLF", "UTF-16", "gzip"],
)
def test_a_trace_counts_prefix_hits(manager, tmp_path, data):
    (tmp_path / "trace").write_bytes(data)
    done = run(manager, "bench", "--trace", tmp_path / "trace")
    assert "12 blocks of 64.0 KiB, 5 restored" in done.stdout and "41.7 %" in done.stdout
    assert manager.metric("orbitkv_cache_tier_block_requests_total", tier="ram") == 5


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no request"),
        (LINES[0] + "\n{", "line 2: not JSON"),
        ('{"hash_ids": 3}', "line 1"),
        (f"[\n{LINES[0]}\n]", "one JSON object on each line"),
    ],
)
def test_a_bad_trace_is_refused(manager, text, message):
    done = run(manager, "bench", "--trace", "-", input=text)
    assert done.returncode == 1 and message in done.stderr


def test_a_wrong_address_is_named(kv):
    with http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler) as other:
        threading.Thread(target=other.handle_request, daemon=True).start()
        assert "not the HTTP port" in run(f"127.0.0.1:{other.server_port}", "status").stderr
    for address in (f"127.0.0.1:{kv.reserve_port()}", "127.0.0.1:x", "https://127.0.0.1"):
        done = run(address, "doctor")
        assert done.returncode == 1 and f"HTTP port at {address}" in done.stderr


def test_the_doctor_connects_as_an_engine_would(kv, manager):
    def socket_check(path):
        done = run(manager, "doctor", env={"ORBITKV_BOOTSTRAP_SOCKET": path})
        assert "ok      DRAM" in done.stdout
        return done.returncode, next(line for line in done.stdout.splitlines() if "socket" in line)

    for path in (f"{kv.sockets}/typo", kv.manager().socket, ""):
        code, line = socket_check(path)
        assert code == 1 and line.startswith("FAILED") and f"listens on {manager.socket}" in line
    assert "did you mean" in run(manager, "doctor", env={"ORBITKV_BOOTSTRAP_SOKET": "a"}).stderr
    manager.connect()  # as an engine with orbitkv.bootstrap_socket
    code, line = socket_check("")
    assert code == 0 and line.startswith("WARNING")


def test_the_doctor_fails_while_an_engines_block_exceeds_the_pool(kv):
    manager = kv.manager("--pool-size=4mb")
    with manager.connect(instance="large") as cache:
        with pytest.raises(orbitkv.Error):
            cache.namespace("model", [3 << 20, 2 << 20])
        assert_problem(manager, "engines", "blocks have 5.0 MiB, but its pool only 4.0", "DRAM")


def test_status_shows_what_served_the_prompts(kv):
    a, b = join(kv, kv.etcd(), "ab", ["a"], *PATIENT)
    a.connect().count_prefill(1000, 700, 0)
    b.connect().count_prefill(1000, 100, 2000)
    for manager in a, b:
        manager.wait_metric("orbitkv_prompt_tokens_total", 1000)
    lines = [" ".join(line.split()) for line in run(a, "status").stdout.splitlines()]
    assert lines[2:6] == [
        "NODE PROMPT TOKENS ENGINE CACHE ORBITKV PREFILL",
        "a 1000 70.0 % 0.0 % 30.0 %",
        "b 1000 10.0 % 90.0 % 0.0 %",
        "(all) 2000 40.0 % 45.0 % 15.0 %",
    ]


def test_identities_are_compared_without_the_peers_http_ports(kv):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", *PATIENT)
    b = kv.member(etcd, "b", "a", *PATIENT, "--http-addr=127.0.0.2:0", start=False)
    b.host = "127.0.0.2"
    b.start()
    a.wait_metric("orbitkv_membership_members", 2)
    for manager, block_tokens in ((a, 16), (b, 64), (b, 64)):
        identity = {"engine": "vllm", "weights": "w", "block_tokens": block_tokens}
        cache = manager.connect(instance="vllm")
        kv.enter_context(cache.namespace(json.dumps(identity), 8))
    sentence = "vllm on a and vllm on b have the same weights, but differ in block_tokens"
    assert warnings(a)["engines"] == f"{sentence} ('16' and '64')"
    assert sentence in run(a, "status").stdout
    assert len(json.loads(a.get("/identities/cluster")[1])["identities"]) == 2
    b.kill()
    assert "the engines on b (unreachable) were not compared" in run(a, "doctor").stdout
