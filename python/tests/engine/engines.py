"""Starts real engines, from the environment of tools/engines, in a network namespace."""

import contextlib
import ctypes
import functools
import json
import os
import select
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
from kvharness import ROOT, Process

TOOL = ROOT / "tools/engines"
CLONE_NEWNET = 0x40000000
DEADLINE_S = 600
# SmolLM2-135M in float32: 30 layers, K and V, 3 heads of 64 numbers.
TOKEN_BYTES = 30 * 2 * 3 * 64 * 4


@functools.cache
def model():
    return subprocess.run([TOOL, "model"], check=True, stdout=subprocess.PIPE, text=True).stdout[
        :-1
    ]


@contextlib.contextmanager
def private_network():
    """Moves this thread, and so the processes that it starts, to a namespace with only loopback."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as outer:
        if libc.unshare(CLONE_NEWNET) != 0:
            why = os.strerror(ctypes.get_errno())
            pytest.fail(f"cannot make a network namespace: {why} (run as root)")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert libc.setns(outer.fileno(), CLONE_NEWNET) == 0


class Engine(Process):
    """call() runs a method of vllm_driver.Driver. The engine starts in the background."""

    def __init__(
        self,
        log_path,
        socket,
        processes=False,
        extra=None,
        connector=("orbitkv.vllm", "OrbitKVConnector"),
        env=None,
        **options,
    ):
        transfer = {
            "kv_connector": connector[1],
            "kv_connector_module_path": connector[0],
            "kv_role": "kv_both",
            "kv_connector_extra_config": {
                "orbitkv.bootstrap_socket": socket,
                "orbitkv.timeout_ms": 5000,
                "orbitkv.query_timeout_ms": 60000,
                **(extra or {}),
            },
        }
        defaults = {
            "model": model(),
            "dtype": "float32",
            "max_model_len": 2304,
            "max_num_seqs": 4,
            "kv_cache_memory_bytes": 256 << 20,
            "enforce_eager": True,
            "disable_log_stats": False,
            "kv_transfer_config": transfer,
        }
        driver = Path(__file__).with_name("vllm_driver.py")
        command = [TOOL, "run", driver, json.dumps({**defaults, **options})]
        # vLLM leaves temporary files behind. Its sockets need a short path.
        self.scratch = tempfile.TemporaryDirectory(prefix="vllm")
        env = {
            **(env or {}),
            "VLLM_ENABLE_V1_MULTIPROCESSING": str(int(processes)),
            "TMPDIR": self.scratch.name,
        }
        super().__init__(log_path, command, env)
        self.spawn(stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

    def send(self, method, *args, **kwargs):
        self.process.stdin.write(json.dumps([method, args, kwargs]).encode() + b"\n")
        self.process.stdin.flush()

    def receive(self):
        ready = select.select([self.process.stdout], [], [], DEADLINE_S)[0]
        line = ready and self.process.stdout.readline()
        if not line:
            self.kill()
            pytest.fail(f"the engine did not answer:\n{self.log()[-6000:]}")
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
        """Lets vLLM remove its shared memory and sockets, then kills what is left of its group."""
        if self.process is not None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.communicate(timeout=60)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, signal.SIGKILL)
            self.wait()
        self.scratch.cleanup()
