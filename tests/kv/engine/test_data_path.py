"""Real engines restore a prefix through a peer in stripes."""

import kinds
import pytest
from engines import tokens
from kvpeers import LONG_LEASE, NO_STALLS, join
from sglang_servers import TOKEN_BYTES, Server, linker
from sharing import FETCHED

pytestmark = [pytest.mark.alone, pytest.mark.timeout(1200)]

BLOCK = 512  # tokens of the tiny Qwen3, which make 1 MiB
PREFIX = 2 * BLOCK
STRIPED, LENT = "orbitkv_transfer_striped_bytes_total", "orbitkv_transfer_zero_copy_bytes_total"


class Vllm:
    def __init__(self, kv, manager, _launcher):
        options = {"block_size": BLOCK, "max_model_len": 4 * BLOCK}
        options |= {"kv_cache_memory_bytes": 16 * BLOCK * TOKEN_BYTES}
        self._engine = kinds.start(kv, "dense", manager, manager.node_id, **options)

    def run(self, prompt):
        """Returns the cached tokens and the output, once the prompt has been saved."""
        (result,) = self._engine.generate(prompt, max_tokens=4)
        self._engine.call("drain")
        return result["cached"], result["tokens"]


class Sglang:
    def __init__(self, kv, manager, launcher):
        self._server = Server(launcher, kv, linker(manager) | {"page_size": BLOCK})

    def run(self, prompt):
        reply = self._server.generate(prompt)
        self._server.flush()
        return reply.cached, reply.tokens


@pytest.mark.parametrize("kind", [Vllm, Sglang])
def test_a_prefix_comes_in_stripes(kv, sglang_launcher, kind):
    kv.control_clock()
    flags = [LONG_LEASE, NO_STALLS, "--transport=tcp", "--transfer-threads=8"]
    b, a = join(kv, kv.etcd(), "ba", "b", *flags, "--drain-timeout-secs=0")
    engines = {manager: kind(kv, manager, sglang_launcher) for manager in (a, b)}

    def share(source, reader, seed):
        prompt = tokens(seed, PREFIX + 10)
        cached, computed = engines[source].run(prompt)
        assert cached == 0
        source.sync()
        fetched = reader.metric(FETCHED)
        with kv.clock.slowed(100):  # The link then seems fast on any machine.
            assert engines[reader].run(prompt) == (PREFIX, computed)
        assert reader.metric(FETCHED) - fetched == PREFIX * TOKEN_BYTES

    share(a, b, "measures the link")
    share(a, b, "striped")
    striped = b.metric(STRIPED)
    assert striped == PREFIX * TOKEN_BYTES and a.metric(LENT) > striped
