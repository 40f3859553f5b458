"""Two managers, and the counters that show a prefix going from one to the other."""

import contextlib

from engines import TOKEN_BYTES, private_network
from kvharness import Deployment

PREFIX_TOKENS = 256
PREFIX_BYTES = PREFIX_TOKENS * TOKEN_BYTES
SAVED = "orbitkv_save_bytes_total"
FETCHED = "orbitkv_remote_fetch_bytes_total"
MISSES = "orbitkv_remote_misses_total"
LOADED = "orbitkv_load_bytes_total"


@contextlib.contextmanager
def two_managers(directory, pool="--pool-size=128mb"):
    with private_network(), Deployment(directory) as kv:
        etcd = kv.etcd()
        flags = [pool, "--membership-ttl-secs=120"]
        b, a = (kv.member(etcd, name, ["b"], *flags) for name in "ba")
        yield kv, a, b


@contextlib.contextmanager
def saving(manager, nbytes=PREFIX_BYTES):
    """Ends when peers can find that many new bytes."""
    before = manager.metric(SAVED)
    yield
    manager.wait_metric(SAVED, before + nbytes)
    manager.sync()


def standalone_in_place_of(kv, manager):
    return kv.manager(f"--bootstrap-socket={manager.socket}")


def share_through_a_peer(b, compute_on_a, run_on_b, extra_bytes=0):
    """Checks that a prefix comes from B's peer and gives the same tokens; returns both.

    A manager reports a miss if its peer stalls for 200 ms. Only then is another prompt needed.
    """

    def counters():
        misses = b.metric(MISSES) - b.metric(MISSES, reason="not_found")
        return misses, b.metric(FETCHED), b.metric(LOADED)

    for seed in range(100, 110):
        prompt, tokens = compute_on_a(seed)
        before = counters()
        result = run_on_b(prompt)
        stalls, *moved = (new - old for new, old in zip(counters(), before, strict=True))
        assert result["tokens"] == tokens
        if stalls == 0:
            assert result["cached"] == PREFIX_TOKENS
            assert all(0 <= nbytes - PREFIX_BYTES <= extra_bytes for nbytes in moved), moved
            b.wait_metric("orbitkv_query_reserved_bytes", 0)
            return prompt, tokens
    raise AssertionError("ten fetches from the peer failed")
