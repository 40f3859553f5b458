"""Starts real engines, from the environment of tools/engines, in a network namespace."""

import contextlib
import fcntl
import functools
import hashlib
import json
import os
import random
import select
import shutil
import signal
import subprocess
import tempfile
from http.client import HTTPConnection
from pathlib import Path
from socket import create_connection

from kvharness import ROOT, Process, request
from kvhosts import private_network as private_network

SUPPORT = Path(__file__).resolve().parent
TOOL = ROOT / "tools/engines"
# Its own script has the absolute path of Python, and so breaks when the checkout is moved.
LMCACHE = [str(TOOL), "in", "lmcache", "python", "-m", "lmcache.cli.main"]
DEADLINE_S = 600
# Even in eager mode, several ranks would compile a few functions at every start.
NO_COMPILER = {"TORCHDYNAMO_DISABLE": "1"}
# For a driver that forks an engine of one process for each case.
FORKING = {
    **NO_COMPILER,
    "PYTHONPATH": str(ROOT / "tests/kv"),
    "VLLM_ENABLE_V1_MULTIPROCESSING": "0",
    "VLLM_LOGGING_LEVEL": "ERROR",
}
# SmolLM2-135M in float32: 30 layers, K and V, 3 heads of 64 numbers.
TOKEN_BYTES = 30 * 2 * 3 * 64 * 4


@functools.cache
def model():
    return subprocess.run([TOOL, "model"], check=True, stdout=subprocess.PIPE, text=True).stdout[
        :-1
    ]


def tiny_models(kinds, environment="vllm"):
    """Their parent folder. Each model is made once for each version of tiny_models.py."""
    script = SUPPORT / "tiny_models.py"
    parent = ROOT / ".deps/engines/tiny" / hashlib.sha256(script.read_bytes()).hexdigest()[:12]
    parent.mkdir(parents=True, exist_ok=True)
    with open(parent / "lock", "w") as lock, tempfile.TemporaryDirectory() as scratch:
        fcntl.flock(lock, fcntl.LOCK_EX)
        missing = [kind for kind in kinds if not (parent / f"{kind}.made").exists()]
        for kind in missing:
            shutil.rmtree(parent / kind, ignore_errors=True)
        if missing:
            command = [TOOL, "in", environment, "python", script, parent, *missing]
            env = {**os.environ, "TMPDIR": scratch}
            subprocess.run(command, env=env, check=True, timeout=DEADLINE_S)
        for kind in missing:
            (parent / f"{kind}.made").touch()
    return parent


def tiny_model(kind, environment="vllm"):
    return str(tiny_models([kind], environment) / kind)


def tokens(seed, count):
    """A prompt for a tiny model."""
    return random.Random(seed).choices(range(3, 1000), k=count)


class Driven(Process):
    """call() runs a method of the script's Driver. The engine starts in the background."""

    def __init__(self, log_path, environment, script, options, env=None):
        driver = SUPPORT / script
        command = [TOOL, "in", environment, "python", driver, json.dumps(options)]
        # Engines leave temporary files behind. Their sockets need a short path.
        self.scratch = tempfile.TemporaryDirectory(prefix="engine")
        super().__init__(log_path, command, {"TMPDIR": self.scratch.name, **(env or {})})
        self.spawn(stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

    def send(self, method, *args, **kwargs):
        self.process.stdin.write(json.dumps([method, args, kwargs]).encode() + b"\n")
        self.process.stdin.flush()

    def receive(self):
        ready = select.select([self.process.stdout], [], [], DEADLINE_S)[0]
        line = ready and self.process.stdout.readline()
        if not line:
            self.kill()
            raise RuntimeError(f"the engine did not answer:\n{self.log()[-6000:]}")
        return json.loads(line)

    def call(self, method, *args, **kwargs):
        self.send(method, *args, **kwargs)
        return self.receive()

    def generate(self, *prompts, **options):
        """Runs the prompts concurrently. Each result has `tokens`, `cached` and `first_token_s`."""
        for prompt in prompts:
            self.call("add", prompt, **options)
        return self.call("finish")

    def kill(self):
        """Lets it remove its shared memory and sockets, then kills what is left of its group."""
        if self.process is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.communicate(timeout=60)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.wait()
        self.scratch.cleanup()


class Endpoint(Process):
    """A process in its own session that serves vLLM's API on `port`."""

    def get(self, path):
        return request("127.0.0.1", self.port, "GET", path)

    def post(self, path, headers=None, **fields):
        with contextlib.closing(HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_S)) as conn:
            headers = {"Content-Type": "application/json", **(headers or {})}
            conn.request("POST", path, json.dumps(fields), headers)
            reply = conn.getresponse()
            assert reply.status == 200, reply.read()
            return reply.read()

    def wait_ready(self):
        self.wait_until(lambda: self.get("/health")[0] == 200, "vLLM", DEADLINE_S)

    def complete(self, prompt, rank=None, **fields):
        fields = {"prompt": prompt, "temperature": 0, "return_token_ids": True, **fields}
        headers = {} if rank is None else {"X-data-parallel-rank": str(rank)}
        reply = json.loads(self.post("/v1/completions", headers, **fields))
        assert "choices" in reply, reply
        return {
            "tokens": reply["choices"][0]["token_ids"],
            "cached": (reply["usage"].get("prompt_tokens_details") or {}).get("cached_tokens", 0),
            "handoff": reply.get("kv_transfer_params"),
        }

    def metric(self, name, label=""):
        lines = self.get("/metrics")[1].splitlines()
        named = [line for line in lines if line.startswith(f"vllm:{name}{{") and label in line]
        assert named, f"vLLM has no metric {name}"
        return sum(float(line.split()[-1]) for line in named)

    def kill(self):
        """Lets it remove its shared memory and sockets, then kills what is left of its group."""
        if self.process is not None:
            self.process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(30)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.wait()


def flags_of(options):
    """The command line for options of vLLM's Python class."""
    flags = []
    for option, value in options.items():
        flags.append(("--no-" if value is False else "--") + option.replace("_", "-"))
        if not isinstance(value, bool):
            flags.append(json.dumps(value) if isinstance(value, dict) else value)
    return flags


class Server(Endpoint):
    """`vllm serve`. The options are those of vLLM's Python class."""

    def __init__(self, kv, name, connector, environment="vllm", env=None, **options):
        self.port = kv.reserve_port()
        options = {
            "dtype": "float32",
            "enforce_eager": True,
            "max_num_seqs": 4,
            **options,
        }
        if connector:
            options["kv_transfer_config"] = connector
        if not options.get("headless"):
            options |= {"host": "127.0.0.1", "port": self.port, "served_model_name": "model"}
            options |= {"enable_prompt_tokens_details": True, "generation_config": "vllm"}
        command = [TOOL, "in", environment, "vllm", "serve", options.pop("model")]
        command += flags_of(options)
        scratch = kv.enter_context(tempfile.TemporaryDirectory(prefix="engine"))
        env = {"TMPDIR": scratch, **NO_COMPILER, **(env or {})}
        super().__init__(kv.directory / f"{name}.log", command, env)
        kv.own(self).spawn(start_new_session=True)


def connector_config(socket, role="kv_both", **extra):
    return {
        "kv_connector": "OrbitKVConnector",
        "kv_connector_module_path": "orbitkv.vllm",
        "kv_role": role,
        "kv_connector_extra_config": {**adapter_options(socket), **extra},
    }


def adapter_options(socket):
    """The long timeouts suit a loaded machine."""
    return {
        "orbitkv.bootstrap_socket": socket,
        "orbitkv.timeout_ms": 5000,
        "orbitkv.query_timeout_ms": 60000,
    }


class Vllm(Driven):
    def __init__(
        self, log_path, connector, processes=False, environment="vllm", env=None, **options
    ):
        defaults = {
            "model": model(),
            "dtype": "float32",
            "max_model_len": 2304,
            "max_num_seqs": 4,
            "kv_cache_memory_bytes": 256 << 20,
            "enforce_eager": True,
            "disable_log_stats": False,
            "kv_transfer_config": connector and {"kv_role": "kv_both", **connector},
        }
        env = {
            **(env or {}),
            "VLLM_ENABLE_V1_MULTIPROCESSING": str(int(processes)),
            "LMCACHE_MP_TRANSFER_MODE": "lmcache_driven",
            **NO_COMPILER,
        }
        super().__init__(log_path, environment, "vllm_driver.py", {**defaults, **options}, env)


class Engine(Vllm):
    """vLLM with OrbitKVConnector."""

    def __init__(
        self,
        log_path,
        socket,
        processes=False,
        extra=None,
        connector=("orbitkv.vllm", "OrbitKVConnector"),
        **options,
    ):
        transfer = {
            "kv_connector": connector[1],
            "kv_connector_module_path": connector[0],
            "kv_connector_extra_config": {**adapter_options(socket), **(extra or {})},
        }
        super().__init__(log_path, transfer, processes, **options)


def lmcache_plugin(socket):
    """The value of --l2-adapter."""
    return {
        "type": "native_plugin",
        "module_path": "orbitkv.lmcache",
        "class_name": "OrbitKVPlugin",
        "adapter_params": {**adapter_options(socket), "orbitkv.model_fingerprint": "smol-float32"},
    }


def lmcache_redis(kv, name="redis"):
    """Starts Redis, and returns the value of --l2-adapter."""
    port = kv.reserve_port()
    flags = ["--bind", "127.0.0.1", "--port", port, "--save", ""]
    command = [TOOL, "in", "lmcache", "redis-server", *flags]
    server = kv.own(Process(kv.directory / f"{name}.log", command))
    server.spawn()
    server.wait_until(lambda: create_connection(("127.0.0.1", port)), "Redis").close()
    return {"type": "resp", "host": "127.0.0.1", "port": port}


class LmcacheServer(Process):
    def __init__(self, kv, name, adapter, memory_mib=256, chunk_tokens=256):
        self.port, self.http_port = kv.reserve_port(), kv.reserve_port()
        flags = {
            "host": "127.0.0.1",
            "port": self.port,
            "http-host": "127.0.0.1",
            "http-port": self.http_port,
            "l1-size-gb": memory_mib / 1024,
            "chunk-size": chunk_tokens,
            "shm-name": "",
            "eviction-policy": "LRU",
            "l2-prefetch-policy": "retain",
        }
        if adapter:
            flags["l2-adapter"] = json.dumps(adapter)
        command = [*LMCACHE, "server", "--no-l1-use-lazy"]
        command += ["--disable-observability", *(f"--{k}={v}" for k, v in flags.items())]
        self.directory, self.name = kv.directory, name
        super().__init__(kv.directory / f"{name}.log", command, {"TMPDIR": str(kv.sockets)})
        kv.own(self).spawn()

    def connector(self):
        """vLLM's kv_transfer_config, once the server is ready."""
        self.wait_until(
            lambda: self.request("GET", "/healthcheck")[0] == 200, "LMCache", DEADLINE_S
        )
        return {
            "kv_role": "kv_both",
            "kv_connector": "LMCacheMPConnector",
            "kv_connector_module_path": "lmcache.integration.vllm.lmcache_mp_connector",
            "kv_connector_extra_config": {
                "lmcache.mp.host": "tcp://127.0.0.1",
                "lmcache.mp.port": self.port,
            },
        }

    def start_vllm(self, kv):
        """It must run as several processes: in one, LMCache's connector fails at start."""
        log = self.directory / f"{self.name}-vllm.log"
        return kv.own(Vllm(log, self.connector(), True, "lmcache"))

    def request(self, method, path):
        return request("127.0.0.1", self.http_port, method, path)


def start_with_tier(
    kv, manager, processes, module="orbitkv.vllm.tier", name="vllm", extra=None, **options
):
    tier = {"type": "OrbitKVTier", "module_path": module, **(extra or {})}
    connector = {
        "kv_connector": "OffloadingConnector",
        "kv_connector_extra_config": {
            "spec_name": "CpuTieringSpec",
            "spec_module_path": "cpu_tiering",
            "cpu_bytes_to_use": 64 << 20,
            "secondary_tiers": [{**tier, **adapter_options(manager.socket)}],
        },
    }
    log = kv.directory / f"{name}-{manager.name}.log"
    return kv.own(Vllm(log, connector, processes, **options))


def check_types(engine):
    """Runs mypy on an adapter, with the annotations of the installed engine."""
    executable = [TOOL, "in", engine, "python", "-c", "import sys; print(sys.executable)"]
    command = [ROOT / ".venv/bin/mypy", "--config-file", SUPPORT / "mypy.ini"]
    command += ["--cache-dir", ROOT / f".deps/engines/cache/mypy-{engine}"]
    command += ["-p", f"orbitkv.{engine}"]
    command += ["--python-executable", subprocess.check_output(executable).strip()]
    done = subprocess.run(command, cwd=ROOT / "python", capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
