"""Many managers want one prefix at once."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from kvharness import wait_for
from kvpeers import KIB, empty_pool, eventually_restored, new_chain, restored, wait_idle

FLAGS = ("--membership-ttl-secs=600", "--pool-size=16mb", "--transfer-fanout=3")
SENT = "orbitkv_transport_granted_bytes_total"


def start(kv, readers):
    etcd = kv.etcd()
    managers = [kv.member(etcd, f"m{i}", ["m0"], *FLAGS) for i in range(1 + readers)]
    for manager in managers:
        manager.wait_metric("orbitkv_membership_members", len(managers))
    return managers


@pytest.mark.parametrize("transport_name", ["tcp", pytest.param("shm", marks=pytest.mark.long)])
def test_the_first_source_sends_a_prefix_three_times_for_sixteen_requesters(kv, transport_name):
    kv.use(transport_name)
    source, *readers = start(kv, 16)
    namespaces = [reader.connect().namespace("model", 8 * KIB) for reader in readers]

    def undisturbed_round():
        """A stall of 200 ms is a miss, or sends a requester back to the source."""
        keys, data = new_chain(source, 200, 8 * KIB)
        for blocks in namespaces:  # Each now knows the source and no other copy.
            wait_for(lambda blocks=blocks: blocks.lookup(keys) == len(keys), "a lookup")
        before = source.metric(SENT)
        barrier = threading.Barrier(len(readers))

        def restore(blocks):
            barrier.wait()
            return restored(blocks, keys)

        with ThreadPoolExecutor(len(readers)) as pool:
            results = list(pool.map(restore, namespaces))
        assert all(got == data[: len(got)] for got in results)
        wait_idle(source)
        return set(results) == {data} and source.metric(SENT) - before <= 3 * len(data)

    wait_for(undisturbed_round, "a round with at most three sends", timeout_s=300)
    assert source.metric("orbitkv_transfer_referrals_total") > 0
    wait_idle(*readers)


def test_a_requester_returns_to_the_source_if_the_copies_are_gone(kv):
    source, *first, late = start(kv, 4)
    blocks = late.connect().namespace("model", KIB)

    def returns():
        keys, data = new_chain(source)
        for reader in first:
            with reader.connect() as client:
                eventually_restored(client.namespace("model", KIB), keys, data)
            empty_pool(reader)
        return restored(blocks, keys) == data and source.metric("orbitkv_transfer_returns_total")

    wait_for(returns, "a referral within the time that the source remembers its readers")
