"""Cases of traffic_driver.py for test_vllm_drops.py. Zeros stand for the bytes of bad blocks."""

import itertools

from engines import tokens

PREFIX = tokens("prefix", 130)
PROMPT = PREFIX + tokens("rest", 150)
_seeds = itertools.count()


def drop(engine, name="all"):
    assert engine.manager.post(f"/cache/drop?namespace={name}")[0] in (200, 404)


def evict_from_vllm(engine):
    """A reset would turn basic mode off. The cache has room for 640 tokens."""
    for _ in range(3):
        engine.ask(tokens(next(_seeds), 300), handoff={"max_offload_tokens": 0})


def start_on_bad_prefix(engine):
    """Returns the right reply. The request has loaded the prefix, and computed only a part."""
    right = engine.ask(PROMPT, 4, salt="cold")["tokens"]
    engine.ask(PREFIX)
    evict_from_vllm(engine)
    name = engine.add(PROMPT, 30)
    while not any(r.num_computed_tokens > len(PREFIX) for r in engine.scheduler.running):
        engine.step()
    assert "tokens" not in engine.results[name]
    engine.zero_kv_cache()
    return right


def request_during_a_drop(engine):
    """The same prompt comes again afterwards, and once vLLM lacks it."""
    right = start_on_bad_prefix(engine)
    drop(engine)
    (running,) = engine.finish()
    engine.drain()
    assert running["cached"] == 128 and running["tokens"][:4] != right
    results = [engine.ask(PROMPT, 4)]
    evict_from_vllm(engine)
    results.append(engine.ask(PROMPT, 4))
    assert [result["tokens"] for result in results] == [right, right]
    return [result["cached"] for result in results]


def drop_and_recompute_head(engine):
    """Afterwards a hit can go on from new blocks into those that the older request has added."""
    drop(engine)
    head = engine.results[engine.add(PROMPT[:230], 1)]
    while "tokens" not in head:
        engine.step()


def requests_beside_an_older_one(engine):
    """It goes on filling vLLM's cache, where they may find its blocks. Returns the last hit."""
    right = start_on_bad_prefix(engine)
    drop_and_recompute_head(engine)
    heir = engine.results[engine.add(PROMPT, 4)]
    engine.finish()
    engine.drain()
    assert heir["cached"] == 256
    evict_from_vllm(engine)
    engine.ask(PROMPT, 4)
    evict_from_vllm(engine)
    result = engine.ask(PROMPT, 4)
    assert result["tokens"] == right
    return result["cached"]


def turns_after_an_heir(engine):
    """A request has continued the blocks of an older one. Whether its next turn saves."""
    start_on_bad_prefix(engine)
    drop_and_recompute_head(engine)
    history = PROMPT[:256] + tokens("heir", 33)
    heir = engine.results[engine.add(history, 1)]
    engine.finish()
    engine.drain()
    assert heir["cached"] == 256
    before = engine.manager.metric("orbitkv_save_bytes_total")
    assert engine.ask(history + tokens("turn", 20))["cached"] < 256
    return engine.manager.metric("orbitkv_save_bytes_total") > before


def drop_of_another_namespace(engine):
    """The hit in vLLM's own cache, and then the one in the manager."""
    engine.add(PROMPT, 4)
    engine.step()
    drop(engine, "1" * 64)
    engine.finish()
    engine.drain()
    loaded = engine.loaded_bytes()
    hits = [engine.ask(PROMPT)["cached"]]
    assert engine.loaded_bytes() == loaded
    evict_from_vllm(engine)
    return [*hits, engine.ask(PROMPT)["cached"]]
