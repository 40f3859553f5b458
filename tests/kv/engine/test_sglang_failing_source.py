"""Real SGLang copies pages while a peer is read, and that peer fails or answers."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from engines import tokens
from kvssd import empty_pool
from kvstages import reader_and_peer
from sglang_servers import PATHS, TOKEN_BYTES, Server
from sharing import LOADED

pytestmark = pytest.mark.alone
HEAD, WHOLE = 320, 960  # tokens


@pytest.mark.parametrize("path", PATHS)
def test_a_source_that_fails_midway_costs_only_hits(kv, disk, faults, sglang_launcher, path):
    reader, peer = reader_and_peer(kv, disk, faults)
    a, b = (Server(sglang_launcher, kv, PATHS[path](manager)) for manager in (peer, reader))
    # The linker loads a hit as a whole.
    for event, loaded in (peer.resume, WHOLE), (peer.kill, HEAD if path == "hicache" else 0):
        prompt = tokens(event.__name__, WHOLE + 10)
        b.generate(prompt[: HEAD + 10])
        b.flush()
        a.generate(prompt)
        a.flush()
        peer.sync()
        empty_pool(reader)
        before = reader.metric(LOADED)
        peer.pause()
        with ThreadPoolExecutor(1) as thread:
            reply = thread.submit(b.generate, prompt)
            try:
                reader.wait_metric(LOADED, before + HEAD * TOKEN_BYTES)
                assert not reply.done()
            finally:
                event()
        assert reply.result().loaded == loaded
        assert reply.result().matches(b.cold(prompt))
        b.flush()
    # Nothing of the failed load was kept as if it were complete.
    restored = b.generate(prompt)
    assert restored.loaded >= HEAD and restored.matches(b.cold(prompt))
