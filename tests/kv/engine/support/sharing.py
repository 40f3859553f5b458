"""Two managers, and the counters that show a prefix going from one to the other."""

import contextlib

from engines import TOKEN_BYTES, private_network
from kvharness import Deployment

PREFIX_TOKENS = 256
PREFIX_BYTES = PREFIX_TOKENS * TOKEN_BYTES
SHORT = {"max_tokens": 6}
SAVED = "orbitkv_save_bytes_total"
FETCHED = "orbitkv_remote_fetch_bytes_total"
MISSES = "orbitkv_remote_misses_total"
LOADED = "orbitkv_load_bytes_total"


def peers(kv, pool="--pool-size=128mb"):
    etcd = kv.etcd()
    flags = [pool, "--membership-ttl-secs=120", "--peer-stall-ms=30000"]
    b, a = (kv.member(etcd, name, ["b"], *flags) for name in "ba")
    return a, b


@contextlib.contextmanager
def two_managers(directory, pool="--pool-size=128mb"):
    with private_network(), Deployment(directory) as kv:
        yield kv, *peers(kv, pool)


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
    """Checks that a prefix comes from B's peer and gives the same tokens; returns both."""
    prompt, tokens = compute_on_a(100)
    before = {name: b.metric(name) for name in (FETCHED, LOADED)}
    result = run_on_b(prompt)
    assert (result["cached"], result["tokens"]) == (PREFIX_TOKENS, tokens)
    for name, nbytes in before.items():
        assert 0 <= b.metric(name) - nbytes - PREFIX_BYTES <= extra_bytes, name
    b.wait_metric("orbitkv_query_reserved_bytes", 0)
    return prompt, tokens


def forget(side):
    """Afterwards only the manager has the blocks, and peers can find them."""
    side.engine.call("drain")
    assert side.engine.call("reset")
    side.engine.call("zero_kv_cache")
    side.manager.wait_metric("orbitkv_query_reserved_bytes", 0)
    side.manager.sync()


def compute(side, prompt, **options):
    """The tokens that follow a hit in the engine's own cache."""
    options = {**SHORT, **options}
    side.engine.generate(prompt, max_tokens=1)
    side.engine.call("drain")  # With MLA, the next hit needs the save to have ended.
    loaded = side.manager.metric(LOADED)
    (local,) = side.engine.generate(prompt, **options)
    # On a CPU, vLLM turns its own prefix cache off for MLA.
    assert side.manager.metric(LOADED) == loaded or side.kind == "mla"
    forget(side)
    return local


def restore(side, prompt, **options):
    before = [side.manager.metric(name) for name in (FETCHED, LOADED)]
    (result,) = side.engine.generate(prompt, **{**SHORT, **options})
    forget(side)
    fetched, loaded = (side.manager.metric(name) for name in (FETCHED, LOADED))
    return {**result, "fetched": fetched - before[0], "loaded": loaded - before[1]}
