"""The README's commands on this host's GPU, at every default. Only tools/check-gpu runs this file.

The tests share an engine and run in order.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from engines import NO_COMPILER, TOOL, Endpoint, flags_of
from gpu_servers import ENVIRONMENT, FALLBACK, REHEARSAL, Model, isolated, large_shape
from kvharness import Deployment, manager_binary

from orbitkv._client.cache import DEFAULT_SOCKET

pytestmark = [pytest.mark.any_driver, pytest.mark.timeout(3600)]
WORDS = 900 if REHEARSAL else 2300
ON_A_CPU = {"enforce_eager": True, "max_model_len": 1024, "kv_cache_memory_bytes": 8 << 20}


class Engine(Endpoint):
    port = 8000

    def __init__(self, kv):
        flags = flags_of(FALLBACK | (ON_A_CPU if REHEARSAL else {}))
        command = [TOOL, "in", ENVIRONMENT, "python", "-m", "orbitkv", "run", "--"]
        command += ["vllm", "serve", Model(large_shape()).folder, *flags]
        env = {"ORBITKV_CACHE_MANAGER_BINARY": manager_binary(), "TMPDIR": str(kv.sockets)}
        super().__init__(
            kv.directory / "vllm.log", command, env | (NO_COMPILER if REHEARSAL else {})
        )

    def start(self):
        self.spawn(start_new_session=True)
        self.wait_ready()

    def send_the_prompt(self):
        prompt = " ".join(f"t{3 + number % 1000}" for number in range(WORDS))
        fields = {"prompt": prompt, "max_tokens": 8, "temperature": 0, "logprobs": 5}
        return json.loads(self.post("/v1/completions", **fields))["choices"][0]["logprobs"]


def orbitkv(*words):
    done = subprocess.run(
        [sys.executable, "-m", "orbitkv", *words], capture_output=True, text=True, timeout=600
    )
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    return done.stdout


def prompt_tokens():
    (member,) = json.loads(orbitkv("status", "--json"))["members"]
    return member["prompt_tokens"]


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    assert not Path(DEFAULT_SOCKET).exists(), "this host has a manager: run `orbitkv stop` first"
    with isolated(), Deployment(tmp_path_factory.mktemp("readme")) as kv:
        kv.callback(orbitkv, "stop")
        started = kv.own(Engine(kv))
        started.start()
        yield started


def test_readme_restart_gives_the_reply_of_the_engines_own_hit(engine):
    engine.send_the_prompt()
    own = engine.send_the_prompt()
    cached = prompt_tokens()["engine"]
    engine.kill()
    engine.start()
    assert engine.send_the_prompt() == own
    engine.wait_until(lambda: prompt_tokens()["orbitkv"], "the engine's report")
    assert prompt_tokens()["orbitkv"] == cached > WORDS - 256
    assert REHEARSAL or "OrbitKV shares GPU memory by" in engine.log()


def test_readme_status_and_doctor(engine):
    assert "ORBITKV" in orbitkv("status")
    orbitkv("doctor")


def test_readme_bench(engine):
    assert json.loads(orbitkv("bench", "--engine=localhost:8000", "--json"))["rows"]
