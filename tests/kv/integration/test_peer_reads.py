"""A manager reports its reads from each peer, and names one whose link is much slower."""

import json
import os
import re
import runpy
from concurrent.futures import ThreadPoolExecutor

import kvssd
import pytest
from kvharness import ROOT, wait_for
from kvhosts import Lan, drop, limit
from kvpeers import KIB, MIB, NO_PROGRESS_LIMIT, PATIENT, join, new_chain, restored, wait_members
from test_cli import run

from orbitkv.cli import _peer_reads

BLOCK = 256 * KIB
SLOW_MBIT = 2
SAYS_SLOW = r"it sends [\d.]+ KiB/s, and the median peer [\d.]+ [MG]iB/s; check its network link"


def reads_of(reader):
    members = json.loads(reader.get("/status")[1])["cluster"]["members"]
    return {member["node_id"]: member["recent_reads"] for member in members}


def read(source, reader, count):
    keys, data = new_chain(source, count, BLOCK)
    with reader.connect() as client:
        assert restored(client.namespace("model", BLOCK), keys) == data


def read_until(source, reader, count, slow):
    def reached():
        read(source, reader, count)
        return reads_of(reader)[source.node_id]["slow"] == slow

    wait_for(reached, "the verdict")


def cluster_with_slow_peer(kv, *flags, slow_name="slow"):
    """Returns a reader, a fast peer and one that the reader has found slow."""
    flags = (*PATIENT[:2], NO_PROGRESS_LIMIT, "--pooling=off", *flags)
    reader, fast, slow = Lan(kv, ["reader", "fast", slow_name], *flags).managers
    read(fast, reader, 48)
    limit(slow.place, SLOW_MBIT, queue_ms=100, burst="16k")
    read_until(slow, reader, 2, slow=True)
    return reader, fast, slow


@pytest.mark.needs("network")
def test_a_slow_peer_is_named_until_it_recovers(kv):
    reader, fast, slow = cluster_with_slow_peer(kv)
    reads = reads_of(reader)
    assert [name for name in reads if reads[name]["slow"]] == ["slow"]
    assert reads["fast"]["bytes"] == 48 * BLOCK and reads["reader"]["bytes"] == 0
    assert reads["slow"]["bytes"] == slow.metric("orbitkv_transfer_sent_bytes_total")
    assert 0 < reads["slow"]["bytes_per_second"] < 1.5 * SLOW_MBIT * 1e6 / 8
    assert reads["slow"]["median_bytes_per_second"] == reads["fast"]["bytes_per_second"]
    assert [m.metric("orbitkv_slow_peers") for m in (reader, fast, slow)] == [1, 0, 0]
    assert not re.search('="(fast|slow)"', reader.get("/metrics")[1])  # No series for each peer.
    assert reader.log().count("a peer is much slower than the others") == 1

    status = run(fast, "status")  # Any member reports it.
    assert status.returncode == 0 and "partial" not in status.stdout
    assert re.search(rf"\nslow is slow: {SAYS_SLOW}.*\(seen from reader\)\n", status.stdout)
    assert re.search(r"\nfast +12.0 MiB +[\d.]+ [MG]iB/s +0 of \d+ +-\n", status.stdout)
    doctor = run(reader, "doctor")
    assert doctor.returncode == 0 and "ok      peer fast" in doctor.stdout
    assert re.search(f"WARNING peer slow: slow: {SAYS_SLOW}", doctor.stdout)

    slow.place.run("tc qdisc del dev wire root")
    read_until(slow, reader, 48, slow=False)
    assert reader.metric("orbitkv_slow_peers") == 0
    assert "is slow" not in run(fast, "status").stdout


@pytest.mark.needs("network")
def test_failed_fetches_are_counted_for_their_peer(kv):
    flags = ("--transfer-port=50056", "--peer-retry-ms=600", "--peer-progress-timeout-ms=1000")
    reader, broken, _ = Lan(kv, ["reader", "broken", "idle"], *flags).managers
    keys, _ = new_chain(broken)
    drop(broken.place, "tcp dport 50056")
    assert restored(reader.connect().namespace("model", KIB), keys) == b""
    reader.wait_metric("orbitkv_transfer_completion_outstanding", 0)
    reads = reads_of(reader)
    errors = reader.metric("orbitkv_remote_fetch_total", status="error")
    assert reads["broken"]["failures"] == errors > 0 and reads["idle"]["fetches"] == 0
    assert not reads["broken"]["slow"] and reads["broken"]["bytes_per_second"] is None


@pytest.mark.needs("network")
def test_a_peer_on_the_readers_host_is_not_compared_with_those_on_others(kv):
    flags = (*PATIENT[:2], "--pooling=off")
    lan = Lan(kv, ["reader", "far", "other"], *flags)
    reader, far, other = lan.managers
    with reader.place.entered():
        flags += ("--transport=tcp", "--http-remote-admin", PATIENT[2])
        near = kv.member(lan.etcd, "near", ["reader"], *flags, host=reader.host)
    wait_members(reader, near)

    def compared_after_reading(*sources):
        for source in sources:
            read(source, reader, 48)
            wait_for(lambda s=source: reads_of(reader)[s.node_id]["bytes_per_second"], "a sample")
        return {name for name, r in reads_of(reader).items() if r["median_bytes_per_second"]}

    assert compared_after_reading(near, far) == set()
    assert compared_after_reading(other) == {"far", "other"}


def test_the_wait_for_a_peers_ssd_is_not_part_of_its_throughput(kv):
    faults = kvssd.Faults(kvssd.build_fault_library(kv.directory), kv.directory / "faults")
    kv.use("tcp")
    flags = [*PATIENT, NO_PROGRESS_LIMIT, "--pooling=off"]
    etcd, disk = kv.etcd(), kvssd.ssd(kv.directory / "ssd")
    (reader,) = join(kv, etcd, "b", "b", *flags)
    source = kv.member(etcd, "a", "b", *flags, *disk, env=faults.env)
    keys, data = new_chain(source, 1, 12 * MIB)
    kvssd.empty_pool(source)
    faults.on("stall_read")
    with ThreadPoolExecutor(1) as thread:
        try:
            result = thread.submit(restored, reader.connect().namespace("model", 12 * MIB), keys)
            faults.wait_stalled()
            pings = reader.metric("orbitkv_peer_pings_total")
            wait_for(lambda: reader.metric("orbitkv_peer_pings_total") > pings + 3, "a wait")
        finally:
            faults.off()
        assert result.result() == data
    rate = wait_for(lambda: reads_of(reader)["a"]["bytes_per_second"], "a sample")
    wait_s = reader.metric("orbitkv_remote_stage_duration_seconds_sum", stage="authorization")
    assert len(data) / rate < wait_s


def test_the_table_of_a_large_cluster_is_short_and_plain_text(capsys):
    fine = {"window_seconds": 600, "bytes": MIB, "fetches": 2, "failures": 0, "slow": False}
    fine |= {"bytes_per_second": 100 * MIB, "median_bytes_per_second": 100 * MIB}
    peers = {f"peer-{i}": fine for i in range(100)}
    peers["z\x1b[2J"] = {**fine, "slow": True, "bytes_per_second": MIB}
    readers = {f"reader-{i}": peers for i in range(7)} | {"old\n": None}
    summary = _peer_reads.summarize(readers)
    _peer_reads.print_summary(summary)
    _peer_reads.print_slow_peers(summary)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines() if line]
    assert lines[1] == r"z\x1b[2J 7.0 MiB 1.0 MiB/s 0 of 14 7 of 7 readers"
    assert lines[21:] == [
        "and 81 more, which --json lists",
        r"the figures on peers are partial: they lack the reads of old\n",
        r"z\x1b[2J is slow: it sends 1.0 MiB/s, and the median peer 100.0 MiB/s; check its "
        "network link and its load (seen from reader-0, reader-1, reader-2, reader-3, reader-4 "
        "and 2 more)",
    ]


@pytest.mark.browser
@pytest.mark.needs("network")
def test_a_browser_names_it_on_a_phone_and_a_desktop(kv):
    name = "gpu-node-with-a-very-long-name.us-east-1.compute.internal"
    reader, _, _ = cluster_with_slow_peer(kv, slow_name=name)
    page_of = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    with page_of(f"http://{reader.host}:{reader.http_port}/ui", 390) as page:
        warning = wait_for(lambda: page.text("#warnings"), "the warning")
        assert re.match(f"{name} is slow: {SAYS_SLOW}", warning)
        assert re.search(rf"{name} \S+ ▲ slow 0 [\d.]+ MiB \d+ KiB/s 0 of", page.text("#members"))
        for width in (390, 740, 1280):
            page.resize(width)
            assert page.overflowing() == []
            if pictures := os.environ.get("OC_PICTURES"):
                page.picture(f"{pictures}/kv-slow-peer-{width}.png")
