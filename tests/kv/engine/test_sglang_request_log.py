"""A request has one debug line in real SGLang, also if it is aborted, retracted or unserved."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from engines import tokens
from kvrequests import Line, line_of, logged
from sglang_servers import PATHS, Gate, Server
from sharing import peers

pytestmark = pytest.mark.alone


@pytest.mark.parametrize("path", PATHS)
def test_requests_that_do_not_run_straight_through(kv, sglang_launcher, tmp_path, path):
    manager, gate = kv.manager(), Gate(tmp_path / "gate")
    options = PATHS[path](manager) | {"log_level": "debug"}
    server = Server(sglang_launcher, kv, options, gate.env | {"SGLANG_TEST_RETRACT": "1"})

    def stored(seed):
        server.generate(prompt := tokens(seed, 200), 1, rid=f"cold-{seed}")
        server.flush()
        return prompt

    prompts = [stored(number) for number in range(12)]
    with ThreadPoolExecutor(12) as threads:
        list(threads.map(lambda n: server.generate(prompts[n], 80, rid=f"long-{n}"), range(12)))
    assert "Testing retraction" in server.log()
    assert {line_of(server, f"long-{n}") for n in range(12)} == {Line(200, "complete", ram=192)}

    with gate.holding(server, stored("aborted"), rid="aborted"):
        server.post("/abort_request", rid="aborted")
        assert line_of(server, "aborted") == Line(200, "cancelled")

    with gate.holding(server, stored("failed"), rid="failed"):
        manager.kill()
    assert line_of(server, "failed") == Line(200, "load_failed")

    server.generate(prompts[0], rid="unserved")
    assert line_of(server, "unserved") == Line(200, "unavailable")

    waits_ms = {name: wait_ms for name, _, wait_ms in logged(server.log())}
    assert len(waits_ms) == len(logged(server.log())) == 14 + 12 + 3
    assert waits_ms["failed"] > 0


def test_pages_that_are_loaded_twice_keep_their_first_source(kv, sglang_launcher):
    """SGLang evicts the loaded pages of some queued requests. They are in the pool by then."""
    managers, small = peers(kv), {"log_level": "debug", "max_total_tokens": 2048}
    a, b = (Server(sglang_launcher, kv, PATHS["linker"](each) | small) for each in managers)
    prompts = [tokens(number, 260) for number in range(30)]
    for prompt in prompts:
        a.generate(prompt, 1)
    a.flush()
    managers[0].sync()
    with ThreadPoolExecutor(30) as threads:
        list(threads.map(lambda n: b.generate(prompts[n], rid=f"q{n}"), range(30)))
    assert {line_of(b, f"q{n}") for n in range(30)} == {Line(260, "complete", remote=256)}
