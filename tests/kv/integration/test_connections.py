"""Managers that have more peers and transfer threads than descriptors for their connections."""

import os
import resource
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvpeers import KIB, PATIENT, join, new_chain, restored, wait_members
from kvssd import empty_pool, ssd, wait_idle
from kvtls import Pki

BLOCK = 512 * KIB
FLAGS = [*PATIENT, "--transport=tcp", "--transfer-threads=32", "--pooling=off"]
ERRORS = {"name": "orbitkv_remote_fetch_total", "status": "error"}


def limited(files):
    """Each port then takes (0.75 * files - 64) / 6 connections."""
    return {"wrap": ["prlimit", f"--nofile={files}"]}


def restore(manager, chain):
    keys, data = chain
    assert restored(manager.connect().namespace("model", len(data) // len(keys)), keys) == data


@pytest.fixture(autouse=True)
def _many_files():
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (before[1], before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.parametrize("port", ["peer", "transfer"])
def test_idle_connections_keep_no_reader_out(kv, port):
    etcd, transfer_port = kv.etcd(), kv.reserve_port()
    a = kv.member(etcd, "a", "a", *FLAGS, f"--transfer-port={transfer_port}", **limited(1024))
    for _ in range(300):
        address = (a.host, a.grpc_port if port == "peer" else transfer_port)
        kv.enter_context(socket.create_connection(address))
    b = kv.member(etcd, "b", "a", *FLAGS)
    wait_members(a, b)
    restore(b, new_chain(a, 64, BLOCK))
    assert b.metric(**ERRORS) == 0
    assert f"the {port} port has reached its limit" in a.log()


@pytest.mark.parametrize("port", ["peer", "transfer"])
def test_a_full_port_gives_a_new_connection_time_for_its_handshake(kv, tmp_path, port):
    transfer_port, tls = kv.reserve_port(), Pki(tmp_path).node("a").peer_flags("a")
    flags = [*FLAGS, *tls, f"--transfer-port={transfer_port}"]
    a = kv.member(kv.etcd(), "a", "a", *flags, **limited(256))
    address = (a.host, a.grpc_port if port == "peer" else transfer_port)
    start, ended = time.monotonic(), select.poll()
    for _ in range(40):
        ended.register(kv.enter_context(socket.create_connection(address)), select.POLLIN)
    assert ended.poll(60_000)
    assert time.monotonic() - start > 0.49  # OC_KV_CROWDED_NEW_MS, less a tick of the loop's clock


@pytest.mark.parametrize(
    "secure", [False, pytest.param(True, marks=pytest.mark.long)], ids=["plain", "tls"]
)
def test_readers_that_need_more_connections_than_the_source_has_take_turns(kv, tmp_path, secure):
    etcd, pki = kv.etcd(), Pki(tmp_path)

    def member(name, **options):
        tls = pki.node(name).peer_flags(name) if secure else []
        return kv.member(etcd, name, "s", *FLAGS, *tls, **options)

    source, readers = member("s", **limited(256)), [member(name) for name in "abc"]
    wait_members(source, *readers)
    with ThreadPoolExecutor(len(readers)) as threads:
        for _ in range(2):
            chain = new_chain(source, 48, BLOCK)
            list(threads.map(restore, readers, [chain] * len(readers)))
    assert [reader.metric(**ERRORS) for reader in readers] == [0, 0, 0]
    assert "the transfer port has reached its limit" in source.log()


@pytest.mark.long
def test_a_reader_of_many_peers_keeps_descriptors_for_its_ssd(kv):
    etcd, files = kv.etcd(), 200  # For 14 connections, which is fewer than the sources.
    flags = [*PATIENT, "--transport=tcp", "--pooling=off", "--pool-size=16mb"]
    disk = ssd(kv.directory / "ssd")
    reader = kv.member(etcd, "r", "r", *flags, "--transfer-threads=8", *disk, **limited(files))
    sources = join(kv, etcd, [f"s{n}" for n in range(20)], "r", *flags, "--transfer-threads=2")
    wait_members(reader, *sources)
    blocks, chains = reader.connect().namespace("model", BLOCK), []
    for source in sources:
        chains.append(new_chain(source, 8, BLOCK))
        assert restored(blocks, chains[-1][0]) == chains[-1][1]
        wait_idle(reader)  # Or the next chains could evict this one before it is written.
    empty_pool(reader)
    assert all(restored(blocks, keys) == data for keys, data in chains)
    assert reader.metric("orbitkv_cache_tier_block_requests_total", tier="ssd") == 20 * 8
    assert len(os.listdir(f"/proc/{reader.pid}/fd")) < files * 3 // 4
    for user in "reads from", "calls to":
        assert f"{user} peers have reached their limit" in reader.log()
