"""vLLM servers on this host's GPU, with vLLM's compiler, CUDA graphs and asynchronous scheduling.

OCACHE_GPU_REHEARSAL runs a tiny model on the CPU instead, with 1/32 of the tokens. With `1`, the
connector has its cache in the fake driver's memory. ../offline/run sets `pretend`.
OCACHE_GPU_FALLBACK (0) is the index into FALLBACKS.
"""

import contextlib
import fcntl
import json
import os
import random
import subprocess
import time
from dataclasses import dataclass, field
from http.client import HTTPConnection

from engines import DEADLINE_S, SUPPORT, TOOL, Server, private_network
from kvharness import ROOT, wait_for
from privileges import has
from shaped_model import SHAPES

from orbitkv.cli._cuda import Gpu

REHEARSAL = os.environ.get("OCACHE_GPU_REHEARSAL", "")
ENVIRONMENT = "vllm" if REHEARSAL == "1" else "gpu"
SCALE, BLOCK_TOKENS = (32, 32) if REHEARSAL else (1, 64)
# What to try in turn if vLLM does not start, as on an older torch than it asks for.
FALLBACKS = [
    {},
    {"compilation_config": {"mode": 0, "cudagraph_mode": "FULL_DECODE_ONLY"}},
    {
        "enforce_eager": True,
        "attention_backend": "TRITON_ATTN",
        "compilation_config": {"custom_ops": ["none"]},
    },
]
FALLBACK = FALLBACKS[int(os.environ.get("OCACHE_GPU_FALLBACK", "0"))]


def isolated():
    """A container may not allow a network namespace."""
    return private_network() if has("network") else contextlib.nullcontext()


def scaled(tokens):
    return -(-tokens // SCALE)


def whole_blocks(tokens):
    return -(-scaled(tokens) // BLOCK_TOKENS) * BLOCK_TOKENS


def new_tokens(count, rng=random):
    return rng.choices(range(3, 1000), k=count)


def has_room_for_the_table():
    return bool(REHEARSAL) or Gpu(0).memory()[1] >= 135 << 30


def large_shape():
    return "8b" if Gpu(0).memory()[1] >= 64 << 30 else "1b"


class Model:
    """It is written once, into the folder of tools/engines."""

    def __init__(self, shape):
        shape = "tiny" if REHEARSAL else shape
        self.folder = ROOT / ".deps/engines/shaped" / shape
        self.token_bytes = SHAPES[shape].token_bytes
        self.folder.parent.mkdir(parents=True, exist_ok=True)
        with open(self.folder.parent / "lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (self.folder / "config.json").exists():
                script = [SUPPORT / "shaped_model.py", self.folder, shape]
                command = [TOOL, "in", ENVIRONMENT, "python", *script]
                subprocess.run(command, check=True, timeout=DEADLINE_S)
        self.weight_bytes = sum(each.stat().st_size for each in self.folder.glob("*.safetensors"))

    def bytes_of(self, tokens):
        return whole_blocks(tokens) * self.token_bytes


def connector_config(socket, module="orbitkv.vllm", name="OrbitKVConnector", **extra):
    """With the default options."""
    return {
        "kv_connector": name,
        "kv_connector_module_path": module,
        "kv_role": "kv_both",
        "kv_connector_extra_config": {"orbitkv.bootstrap_socket": socket, **extra},
    }


@dataclass
class Reply:
    sent_s: float
    token_times_s: list[float] = field(default_factory=list)
    logprobs: list[dict[str, float]] = field(default_factory=list)
    cached: int = 0

    @property
    def first_token_s(self):
        return self.token_times_s[0] - self.sent_s


class Call:
    """A completion. The server aborts it if this is closed before its end."""

    def __init__(self, port, prompt, outputs, stream=True, **fields):
        fields |= {"prompt": prompt, "max_tokens": outputs, "temperature": 0, "ignore_eos": True}
        if stream:
            fields |= {"stream": True, "stream_options": {"include_usage": True}}
        body = json.dumps(fields).encode()
        self._link = HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S if REHEARSAL else 60)
        self.reply = Reply(time.perf_counter())
        self._link.request("POST", "/v1/completions", body, {"Content-Type": "application/json"})

    def read(self, goes_on=lambda: True):
        """Reads a streamed reply, up to its end or until `goes_on` is false."""
        with contextlib.closing(self), self._link.getresponse() as response:
            assert response.status == 200, response.read()
            for line in response:
                if line.startswith(b"data: {"):
                    self._take(time.perf_counter(), json.loads(line[6:]))
                if line.startswith(b"data: [DONE]") or not goes_on():
                    return self.reply
        raise ConnectionError("the reply has no end")

    def _take(self, now_s, chunk):
        assert "choices" in chunk, chunk
        for choice in chunk["choices"]:
            self.reply.token_times_s.append(now_s)
            self.reply.logprobs += (choice["logprobs"] or {}).get("top_logprobs", [])
        if details := (chunk.get("usage") or {}).get("prompt_tokens_details"):
            self.reply.cached = details["cached_tokens"]

    def close(self):
        self._link.close()


class GpuServer(Server):
    """It starts in the background. `options` are those of vLLM's Python class."""

    def __init__(self, kv, name, connector, env=None, manager=None, **options):
        self.name, self.manager = name, manager
        env = {"VLLM_SERVER_DEV_MODE": "1", **(env or {})}
        defaults = {"dtype": "auto", "max_num_seqs": 256, "disable_uvicorn_access_log": True}
        if REHEARSAL:
            env["CPU_ASYNC_SCHEDULING"] = "1"
            defaults |= {"block_size": BLOCK_TOKENS, "max_num_seqs": 64}
            defaults |= {
                "max_num_batched_tokens": 256,
                "kernel_config": {"enable_jit_warmup": False},
            }
        else:
            env["TORCHDYNAMO_DISABLE"] = "0"
            defaults["enforce_eager"] = False
        super().__init__(kv, name, connector, ENVIRONMENT, env, **(defaults | FALLBACK | options))

    def start(self, prompt, outputs, **fields):
        return Call(self.port, prompt, outputs, **fields)

    def ask(self, prompt, outputs=1, **fields):
        return self.start(prompt, outputs, **fields).read()

    def ask_logprobs(self, prompt):
        """It loads its hit from any source, however fast a prefill would be, and saves nothing."""
        params = {"orbitkv.always_load": True, "max_offload_tokens": 0}
        return self.ask(prompt, 8, logprobs=20, kv_transfer_params=params)

    def saved_prompt(self, cached, new=20):
        """A new prompt, and the reply after a hit in vLLM's own cache, which is then emptied.

        A restore leaves the same tokens to compute in the same batch, so it must round alike.
        """
        prefix = new_tokens(whole_blocks(cached))
        self.ask([*prefix, 3])
        prompt = prefix + new_tokens(new)
        own = self.ask_logprobs(prompt)
        assert own.cached == len(prefix) and len(own.logprobs) == 8
        self.empty_own_cache()
        return prompt, own

    def wait_connected(self):
        """For a manager that has started later than the engine."""

        def has_saved():
            self.ask(new_tokens(2 * BLOCK_TOKENS))
            return self.manager.metric("orbitkv_save_bytes_total")

        wait_for(has_saved, f"{self.name} to connect")

    def run_steps(self):
        """Some transfers begin or end only in a later step. The prompt fills no block."""
        self.ask([3], 3)

    def empty_own_cache(self):
        def reset():
            self.run_steps()
            return json.loads(self.post("/reset_prefix_cache"))["success"]

        wait_for(reset, f"the transfers of {self.name} to end")
