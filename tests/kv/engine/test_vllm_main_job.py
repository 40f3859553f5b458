"""The main job, which CI runs: one vLLM saves a prompt, and another restores it through a peer."""

from types import SimpleNamespace

import kinds
import numpy
import pytest
from engines import tokens
from sharing import FETCHED, LOADED, saving, two_managers

pytestmark = [pytest.mark.ci, pytest.mark.timeout(900)]

PROMPT_TOKENS = 300
# The prompt's whole blocks of 32 tokens.
PREFIX_TOKENS = 288
# The tiny Qwen3 in float32: 4 layers, K and V, 2 heads of 32 numbers.
PREFIX_BYTES = PREFIX_TOKENS * 4 * 2 * 2 * 32 * 4


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """The writer saves in several steps. The reader schedules asynchronously, as on a GPU."""

    def host(name, manager, env, **options):
        path = kv.directory / f"{name}.logits"
        env = {**env, "LAST_LOGITS": str(path)}
        engine = kinds.start(kv, "dense", manager, name, env=env, **options)
        return SimpleNamespace(manager=manager, engine=engine, logits_path=path)

    with two_managers(tmp_path_factory.mktemp("main")) as (kv, a, b):
        yield (
            host("writer", a, {}, max_num_batched_tokens=128),
            host("reader", b, {"CPU_ASYNC_SCHEDULING": "1"}),
        )


def run(host, prompt, cached):
    """Returns the logits that follow the prompt."""
    host.logits_path.unlink(missing_ok=True)
    (result,) = host.engine.generate(prompt, max_tokens=1)
    host.engine.call("drain")
    assert result["cached"] == cached
    return numpy.fromfile(host.logits_path, numpy.float32)


def restore_through_the_peer(reader, prompt):
    before = {name: reader.manager.metric(name) for name in (FETCHED, LOADED)}
    logits = run(reader, prompt, PREFIX_TOKENS)
    for name, nbytes in before.items():
        reader.manager.wait_metric(name, nbytes + PREFIX_BYTES)
    reader.manager.wait_metric("orbitkv_query_reserved_bytes", 0)
    return logits


def test_a_prompt_from_a_peer_gives_equal_logits(hosts):
    writer, reader = hosts
    prompt = tokens("equal", PROMPT_TOKENS)
    with saving(writer.manager, PREFIX_BYTES):
        computed = run(writer, prompt, 0)
    after_own_hit = run(writer, prompt, PREFIX_TOKENS)
    assert writer.manager.metric(LOADED) == 0

    restored = restore_through_the_peer(reader, prompt)
    assert numpy.array_equal(restored, after_own_hit)
    # Another division of the prompt into steps rounds differently.
    assert numpy.abs(restored - computed).max() < 1e-3


def test_control_zeroed_blocks_give_other_logits(hosts):
    writer, reader = hosts
    prompt = tokens("zeroed", PROMPT_TOKENS)
    with saving(writer.manager, PREFIX_BYTES):
        computed = run(writer, prompt, 0)
    reader.engine.call("zero_next_load", 0)
    assert numpy.abs(restore_through_the_peer(reader, prompt) - computed).max() > 0.1
