"""`orbitkv run` and `orbitkv bench --engine` from an installed wheel, with real servers."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from engines import DEADLINE_S, NO_COMPILER, TOOL, Endpoint, model, tiny_model, tokens
from kvharness import ROOT, manager_binary
from kvhosts import bridged_hosts
from kvmachines import Machine

pytestmark = [pytest.mark.long, pytest.mark.needs("mounts"), pytest.mark.timeout(1800)]
SERVERS = {
    "vllm": """vllm serve {model} --dtype float32 --enforce-eager --max-num-seqs 4
        --max-model-len 1024 --kv-cache-memory-bytes 8388608 --tokenizer {tokenizer}""",
    "sglang": """python -m sglang_on_cpu --model-path {model} --device cpu --dtype float32
        --attention-backend torch_native --sampling-backend pytorch --grammar-backend none
        --disable-overlap-schedule --sleep-on-idle --skip-server-warmup --context-length 1024
        --max-total-tokens 4096 --tokenizer-path {tokenizer} --hicache-io-backend direct
        --hicache-mem-layout page_first_direct""",
}
# tools/engines would import the checkout's package, and declares its plug-in.
WITHOUT_CHECKOUT = (
    'PYTHONPATH=$0:${PYTHONPATH#*:}; cd /tmp; unset OCACHE_BUILD; exec "$0/bin/orbitkv" "$@"'
)


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """A wheel with the build under test, installed into a folder outside the checkout."""
    folder, build = tmp_path_factory.mktemp("wheel"), Path(manager_binary()).parents[2]
    parts = {"package": "src/kv/client/liborbitkv.so", "scripts": "src/apps/orbitkv-cache-manager"}
    for name, path in parts.items():
        subprocess.run(["install", "-D", "-t", folder / name, build / path], check=True)
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    offline = ["-q", "--no-index", "--find-links", ROOT / ".deps/build-backend"]
    for words in (
        ["wheel", *offline, "-w", folder, ROOT],
        ["install", *offline, "--find-links", folder, "--target", folder / "site", "orbitkv"],
    ):
        command = [sys.executable, "-m", "pip", *words]
        subprocess.run(command, env=env | {"OC_WHEEL_FILES": str(folder)}, check=True, timeout=300)
    return folder / "site"


class Server(Endpoint):
    port = 8000

    def __init__(self, kv, host, engine, installed, flags):
        self.host, self.model = host, tiny_model("qwen3", engine)
        words = SERVERS[engine].format(model=self.model, tokenizer=model()).split()
        words += ["--host", "127.0.0.1", "--port", self.port]
        command = [*host.machine.inside, "env", "-u", "ORBITKV_CACHE_MANAGER_BINARY", TOOL, "in"]
        command += [engine, "sh", "-c", WITHOUT_CHECKOUT, installed, "run", *flags, "--", *words]
        env = {**NO_COMPILER, "SGLANG_CPU_OMP_THREADS_BIND": "0", "no_proxy": "*", "TMPDIR": "/tmp"}
        super().__init__(kv.directory / f"{host.address}-{os.urandom(4).hex()}.log", command, env)
        kv.own(self).spawn(start_new_session=True)

    def chat(self, prompt):
        with self.host.entered():
            self.wait_until(lambda: self.get("/v1/models")[0] == 200, "the server", DEADLINE_S)
            fields = {
                "model": self.model,
                "prompt": prompt,
                "temperature": 0,
                "max_tokens": 8,
                "logprobs": 0,
            }
            reply = json.loads(self.post("/v1/completions", **fields))
        return reply["choices"][0]["logprobs"]["token_logprobs"]

    def kill(self):
        """nsenter passes no signal on."""
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.wait()


def orbitkv(host, installed, *words):
    command = installed / "bin/orbitkv", *words
    return host.machine.run(*command, timeout_s=DEADLINE_S, PYTHONPATH=str(installed))[0]


def served(host, installed):
    members = json.loads(orbitkv(host, installed, "status", "--local", "--json"))["members"]
    return next(member for member in members if "prompt_tokens" in member)


@pytest.mark.parametrize("engine", SERVERS)
def test_one_line_restores_after_a_restart_and_on_another_host(kv, installed, engine):
    hub, (a, b) = bridged_hosts(kv, 2)
    kv.enter_context(hub.entered())
    flags = ["--pool-size=256mb", f"--etcd-endpoints={kv.etcd('10.0.0.254').endpoint}"]
    flags += ["--peer-stall-ms=30000", "--transport=tcp"]
    for name, host in (("a", a), ("b", b)):
        with host.entered():
            host.machine = Machine(kv, name)
    first, other = (Server(kv, host, engine, installed, flags) for host in (a, b))
    conversation = tokens(1, 520)
    first.chat(conversation[:260])
    right = first.chat(conversation)
    first.wait_until(lambda: served(a, installed)["pool_used_bytes"] >= 512 * 2048, "the saves")
    assert served(a, installed)["prompt_tokens"] == {"engine": 256, "orbitkv": 0, "prefill": 524}
    assert "the manager has a pool of 256.0 MiB" in first.log()

    first.kill()
    restarted = Server(kv, a, engine, installed, flags)
    assert other.chat(conversation) == pytest.approx(right, abs=1e-3)
    assert served(b, installed)["prompt_tokens"] == {"engine": 0, "orbitkv": 512, "prefill": 8}
    assert served(b, installed)["blocks_by_tier"]["remote"] > 0
    other.kill()
    assert restarted.chat(conversation) == pytest.approx(right, abs=1e-3)
    assert "using this host's manager" in restarted.log()
    assert re.search(r"^a +1300 +19.7 % +39.4 % +40.9 %$", orbitkv(a, installed, "status"), re.M)
    assert "ok      socket" in orbitkv(a, installed, "doctor")

    words = "bench", "--engine=127.0.0.1:8000", "--prompts=2", "--json"
    result = json.loads(orbitkv(a, installed, *words))
    print(json.dumps(result, indent=2))
    assert result["cache_tokens"] == 4096 and result["verdict"] in ("helps", "no_gain")
    for row in result["rows"]:
        hits = (row["engine_hit_tokens"] > 0, row["orbitkv_hit_tokens"] > 0)
        assert hits == (row["phase"] == "repeated at once", row["phase"] == "after the overflow")
