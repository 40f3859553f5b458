"""SGLang's HTTP servers with tiny models. Each starts in seconds once the launcher runs."""

import contextlib
import fcntl
import itertools
import json
import os
import re
import socket
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

from engines import DEADLINE_S, NO_COMPILER, Driven, adapter_options, private_network, tiny_model
from kvharness import request, wait_for

PAGE = 64
# The tiny Qwen3 in float32: 4 layers, K and V, 2 heads of 32 numbers.
TOKEN_BYTES = 4 * 2 * 2 * 32 * 4
ON_CPU = {
    "device": "cpu",
    "dtype": "float32",
    "attention_backend": "torch_native",
    "sampling_backend": "pytorch",
    "grammar_backend": "none",
    "disable_overlap_schedule": True,
    "sleep_on_idle": True,
    "watchdog_timeout": 1800,
    "skip_server_warmup": True,
    "skip_tokenizer_init": True,
    "hicache_io_backend": "direct",
    "hicache_mem_layout": "page_first_direct",
    "page_size": PAGE,
    "context_length": 2048,
    "max_total_tokens": 8192,
}
ADMIN = {"admin_api_key": "admin"}
LORA = {
    **ADMIN,
    "enable_lora": True,
    "lora_backend": "torch_native",
    "max_lora_rank": 8,
    "lora_target_modules": "o_proj",
}
# The network namespace is private, and these are below the ports that the kernel hands out.
_ports = itertools.count(12000, 20)


def own_options(manager):
    """No verdict may depend on the machine's speed."""
    return adapter_options(manager.socket) | {"orbitkv.recompute_slow_hits": False}


def hicache_defaults(manager, package="orbitkv", **extra):
    backend = {"backend_name": "orbitkv", "module_path": f"{package}.sglang"}
    backend |= {"class_name": "OrbitKVStorage", **own_options(manager)}
    # No verdict may depend on the machine's speed.
    backend |= {"prefetch_timeout_base": 60, **extra}
    return {
        "enable_hierarchical_cache": True,
        "hicache_storage_backend": "dynamic",
        "hicache_storage_backend_extra_config": json.dumps(backend),
    }


def recommended(manager, **extra):
    """The flags of the manual."""
    return hicache_defaults(manager, prefetch_threshold=64, **extra) | {
        "hicache_host_memory_mode": "buffer_only",
        "hicache_ratio": 0.25,
        "hicache_storage_prefetch_policy": "wait_complete",
    }


def host_cache(manager, package="orbitkv", **extra):
    """HiCache's default mode, with settings under which each request has one lookup and waits."""
    return hicache_defaults(manager, package, **extra) | {
        "hicache_write_policy": "write_through",
        "hicache_storage_prefetch_policy": "wait_complete",
        "hicache_storage_prefetch_retry_poll_interval": 0,
    }


def linker(manager, policy="wait_complete", package="orbitkv", **extra):
    """The manual's flags have SGLang's policy, `timeout`, which depends on the machine's speed."""
    config = {"linker": "OrbitKVLinker", "linker_module_path": f"{package}.sglang"}
    config |= {"linker_extra_config": own_options(manager) | extra}
    config |= {"prefetch_policy": policy}
    return {
        "enable_unified_cache_external_linker": True,
        "unified_cache_external_linker_backend": "dynamic",
        "unified_cache_external_linker_config": json.dumps(config),
    }


PATHS = {"hicache": recommended, "linker": linker}


@contextlib.contextmanager
def launching(directory, env=None, network=private_network):
    """Enters a network namespace, and gives the launcher for its servers."""
    # Without AMX nothing is bound, but SGLang wants a list of cores for each rank.
    env = {**NO_COMPILER, "SGLANG_CPU_OMP_THREADS_BIND": "0|0", "no_proxy": "*", **(env or {})}
    with network():
        launcher = Driven(directory / "launcher.log", "sglang", "sglang_launcher.py", {}, env)
        try:
            yield launcher
        finally:
            launcher.kill()


def launcher_of(kv, env=None):
    """For a deployment that has entered a network namespace. It ends with the deployment."""
    folder = Path(tempfile.mkdtemp(prefix="launcher-", dir=kv.directory))
    return kv.enter_context(launching(folder, env, network=contextlib.nullcontext))


def run_script(launcher, log, *arguments, env):
    """Returns its output."""
    pid = launcher.call("start", list(map(str, arguments)), str(log), env, is_script=True)
    try:
        wait_for(lambda: launcher.call("has_exited", pid), "the script", DEADLINE_S)
    finally:
        launcher.call("stop", pid)
    return log.read_text()


class Reply(NamedTuple):
    tokens: list
    logprobs: list
    cached: int  # prompt tokens, from any tier
    loaded: int  # those from the storage backend

    def matches(self, other):
        errors = [abs(a - b) for a, b in zip(self.logprobs, other.logprobs, strict=True)]
        return self.tokens == other.tokens and max(errors) < 0.002


class Client:
    def __init__(self):
        self.port = next(_ports)
        self.url = f"http://127.0.0.1:{self.port}"

    def send(self, path, method="POST", **fields):
        """Returns the connection, without waiting for the reply."""
        connection = HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_S)
        headers = {"Content-Type": "application/json", "Authorization": "Bearer admin"}
        connection.request(method, path, json.dumps(fields), headers)
        return connection

    def post(self, path, **fields):
        with contextlib.closing(self.send(path, **fields)) as connection:
            reply = connection.getresponse()
            assert reply.status == 200, reply.read()
            return reply.read()

    def status(self, path, **fields):
        with contextlib.closing(self.send(path, **fields)) as connection:
            return connection.getresponse().status

    def generate(self, prompt, max_tokens=4, **fields):
        sampling = {"temperature": 0, "max_new_tokens": max_tokens, "ignore_eos": True}
        fields |= {"input_ids": prompt, "sampling_params": sampling, "return_logprob": True}
        reply = json.loads(self.post("/generate", **fields))
        meta = reply["meta_info"]
        logprobs = [entry[0] for entry in meta.get("output_token_logprobs", ())]
        loaded = (meta.get("cached_tokens_details") or {}).get("storage", 0)
        return Reply(reply["output_ids"], logprobs, meta.get("cached_tokens", 0), loaded)


class Server(Client):
    """The options are SGLang's flags. It is ready when the constructor returns."""

    def __init__(self, launcher, kv, options, env=None):
        super().__init__()
        self._launcher, self._log = launcher, kv.directory / f"sglang-{self.port}.log"
        own = {"model_path": tiny_model("qwen3"), "port": self.port, "nccl_port": self.port + 1}
        arguments = []
        for name, value in (ON_CPU | own | options).items():
            if value is not False:
                arguments.append("--" + name.replace("_", "-"))
            if not isinstance(value, bool):
                arguments.append(str(value))
        self._pid = launcher.call("start", arguments, str(self._log), env or {})
        kv.callback(self.stop)
        deadline_s = time.monotonic() + DEADLINE_S
        while not self._is_ready():
            assert not launcher.call("has_exited", self._pid), self.log()[-4000:]
            assert time.monotonic() < deadline_s, self.log()[-4000:]
            time.sleep(0.1)

    def _is_ready(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0 and "fired up" in self.log()

    def log(self):
        return self._log.read_text()

    def metrics(self):
        return request("127.0.0.1", self.port, "GET", "/metrics")[1]

    def metric(self, name):
        lines = self.metrics().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"sglang:{name}{{"))

    def mode(self):
        """That of all ranks."""
        series = r'^sglang:orbitkv_mode\{mode="(\w+)"\} 1\.0$'
        return " and ".join(re.findall(series, self.metrics(), re.M))

    def run(self, prompt, max_tokens=12, **fields):
        """The result has the form of vLLM's driver, but `cached` counts only loaded tokens."""
        reply = self.generate(prompt, max_tokens, **fields)
        return {"tokens": reply.tokens, "cached": reply.loaded}

    def update(self, model, version=None, **fields):
        self.post("/update_weights_from_disk", model_path=model, weight_version=version, **fields)

    def name(self, version):
        self.post("/update_weight_version", new_version=version, abort_all_requests=False)

    def cold(self, prompt, **fields):
        reply = self.generate(prompt, cache_salt=os.urandom(8).hex(), **fields)
        assert reply.cached == 0
        return reply

    def flush(self):
        """Waits until the saves have ended, and empties SGLang's own caches."""
        self.post("/flush_cache?timeout=120")

    def stop(self):
        if self._pid:
            self._launcher.call("stop", self._pid)
            self._pid = None


class Gate:
    """Holds a server's loads between their lookup and their copy."""

    def __init__(self, path):
        self.path, self.env = path, {"LOAD_GATE": str(path)}
        path.touch()

    @contextlib.contextmanager
    def holding(self, server, prompt, **fields):
        """Sends the prompt, and gives its future reply once its load is held."""
        with ThreadPoolExecutor(1) as thread, open(self.path) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            before = self.path.stat().st_size
            reply = thread.submit(server.generate, prompt, **fields)
            wait_for(lambda: self.path.stat().st_size > before, "the load", 120)
            yield SimpleNamespace(reply=reply, release=file.close)
