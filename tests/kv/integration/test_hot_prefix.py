"""Many managers want one prefix at once."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import wait_for
from kvpeers import (
    KIB,
    PATIENT,
    empty_pool,
    join,
    new_chain,
    restored,
    wait_idle,
)

FLAGS = (*PATIENT, "--pool-size=16mb", "--transfer-fanout=3")
SENT = "orbitkv_transport_granted_bytes_total"


def start(kv, readers):
    return join(kv, kv.etcd(), [f"m{i}" for i in range(1 + readers)], ["m0"], *FLAGS)


@pytest.mark.long
@pytest.mark.parametrize("transport_name", ["tcp", pytest.param("shm", marks=pytest.mark.long)])
def test_the_first_source_sends_a_prefix_three_times_for_sixteen_requesters(kv, transport_name):
    kv.use(transport_name)
    source, *readers = start(kv, 16)
    namespaces = [reader.connect().namespace("model", 8 * KIB) for reader in readers]

    def sends_three_times():
        """Every round must hit. Only the count of sends may need another round.

        A requester returns to the source if a copy makes no progress for 200 ms, and no option
        raises that limit.
        """
        keys, data = new_chain(source, 200, 8 * KIB)
        for blocks in namespaces:  # Each now knows the source and no other copy.
            assert blocks.lookup(keys) == len(keys)
        before = source.metric(SENT)
        barrier = threading.Barrier(len(readers))

        def restore(blocks):
            barrier.wait()
            return restored(blocks, keys)

        with ThreadPoolExecutor(len(readers)) as pool:
            results = list(pool.map(restore, namespaces))
        assert all(got == data for got in results)
        wait_idle(source)
        return source.metric(SENT) - before <= 3 * len(data)

    wait_for(sends_three_times, "a round with at most three sends", timeout_s=300)
    assert source.metric("orbitkv_transfer_referrals_total") > 0
    wait_idle(*readers)


def test_a_requester_returns_to_the_source_if_the_copies_are_gone(kv):
    source, *first, late = start(kv, 4)
    blocks = late.connect().namespace("model", KIB)
    keys, data = new_chain(source)
    for reader in first:
        assert restored(reader.connect().namespace("model", KIB), keys) == data
        empty_pool(reader)
        reader.sync()
    assert restored(blocks, keys) == data
    assert source.metric("orbitkv_transfer_returns_total") == 1
