"""vLLM's EngineCore and asynchronous scheduler on modelled_gpu.py, for bench/kv/first_token."""

import collections
import itertools
import os
import random
import time
from dataclasses import dataclass

import transformers
from fakegpu import Driver, build_driver
from kvssd import ssd, wait_idle
from modelled_gpu import BLOCK_BYTES, BLOCK_TOKENS, LAYERS, SCALE, Runner, sleep_until
from vllm import EngineArgs, SamplingParams
from vllm.config import KVTransferConfig
from vllm.v1.engine.core import EngineCore
from vllm.v1.executor.uniproc_executor import UniProcExecutor
from vllm.v1.request import Request

from orbitkv import Keys

PLACES, GPU_BLOCKS, HOST_BYTES, MAX_TOKENS = 128, 7000, 512 << 20, 131072


@dataclass
class Arrival:
    request: Request
    at_s: float = 0
    first_token_s: float | None = None  # after its arrival
    cached: int = 0


def engine_config(folder, transfer):
    shape = {"hidden_size": 32, "intermediate_size": 32, "num_attention_heads": 1, "head_dim": 2}
    shape |= {"num_hidden_layers": LAYERS, "max_position_embeddings": MAX_TOKENS, "vocab_size": 256}
    transformers.LlamaConfig(architectures=["LlamaForCausalLM"], **shape).save_pretrained(folder)
    config = EngineArgs(
        model=str(folder),
        load_format="dummy",
        dtype="bfloat16",
        skip_tokenizer_init=True,
        enforce_eager=True,
        block_size=BLOCK_TOKENS,
        max_num_seqs=PLACES,
        max_num_batched_tokens=8192,
        kv_cache_memory_bytes=GPU_BLOCKS * BLOCK_BYTES,
        gpu_memory_utilization=0.05,
        kv_transfer_config=transfer and KVTransferConfig(kv_role="kv_both", **transfer),
    ).create_engine_config()
    config.kernel_config.enable_jit_warmup = False
    return config


class EngineCoreProc(EngineCore):
    """It stands for a server's core, in which the connector looks for no direct writes."""


class Host:
    """The `source` of hits is vLLM's "offloading", or our "pool", "ssd" or "peer", or "none"."""

    def __init__(self, kv, source, step_s, link_bytes_per_s, options=None):
        self.source, speed = source, int(link_bytes_per_s / SCALE)
        if source in ("offloading", "none"):
            self.runner, extra = Runner(step_s, speed), {"cpu_bytes_to_use": HOST_BYTES}
            transfer = {"kv_connector": "OffloadingConnector"}
        else:
            self._start_managers(kv, speed)
            self.runner = Runner(step_s, speed, kv.directory / "libcuda.so.1")
            extra = {"orbitkv.bootstrap_socket": self._manager.socket}
            extra |= {"orbitkv.model_fingerprint": "modelled", **(options or {})}
            transfer = {"kv_connector": "OrbitKVConnector"}
        transfer["kv_connector_extra_config"] = extra
        config = engine_config(kv.directory / "model", None if source == "none" else transfer)
        self._core = EngineCoreProc(config, UniProcExecutor, True)
        self.scheduler = self._core.scheduler
        self.runner.requests = self.scheduler.requests
        self._coming, self._live = collections.deque(), {}
        self.token_times_s = []  # of the steps that have given a token to any request
        self._names, self._random = itertools.count(), random.Random(1)

    def _start_managers(self, kv, speed):
        options = ["-O2", "-Wno-error"]
        library = build_driver(kv.directory, 13, *options, source="modelled.c")
        driver = Driver(library, kv.directory / "gpu", "no-bytes")
        driver.set_times(0, 0, speed)
        os.environ["FAKE_CUDA_DIR"] = str(driver.folder)
        self._start_hosts(kv, {**driver.env, "CUDA_VISIBLE_DEVICES": "0"})

    def _start_hosts(self, kv, env):
        flags = [f"--pool-size={HOST_BYTES}"]
        if self.source == "ssd":
            flags += ssd(kv.directory / "ssd", capacity="1gb")
        if self.source == "peer":
            etcd = kv.etcd()
            self._peer = kv.member(etcd, "peer", ["peer"], *flags)
            self._manager = kv.member(etcd, "own", ["peer"], *flags, env=env)
        else:
            self._manager = kv.manager(*flags, env=env)

    def tokens(self, count):
        return list(self._random.randbytes(count))

    def arrival(self, prompt, reply_tokens=1, after_s=0):
        params = SamplingParams(max_tokens=reply_tokens, ignore_eos=True)
        name, hasher = str(next(self._names)), self._core.request_block_hasher
        return Arrival(Request(name, prompt, params, None, block_hasher=hasher), after_s)

    def serve(self, arrivals, awaited=None):
        """Their times count from now. Returns when the first `awaited` have their first tokens."""
        self.steps(3)
        start_s = time.monotonic()
        for each in arrivals:
            each.at_s += start_s
        self._coming += arrivals
        for each in arrivals[:awaited]:
            while each.first_token_s is None:
                self._step()

    def steps(self, count):
        for _ in range(count):
            self._step()

    def _step(self):
        """One iteration of the loop in vLLM's engine process."""
        if self._coming and not self.scheduler.has_requests() and not self._core.batch_queue:
            sleep_until(self._coming[0].at_s)
        while self._coming and self._coming[0].at_s <= time.monotonic():
            new = self._coming.popleft()
            self._live[new.request.request_id] = new
            self._core.add_request(new.request)
        outputs, has_computed = self._core.step_fn()
        if outputs and any(output.new_token_ids for output in outputs[0].outputs):
            self.token_times_s.append(time.monotonic())
        for output in outputs[0].outputs if outputs else ():
            if output.new_token_ids and (each := self._live.pop(output.request_id, None)):
                each.first_token_s = time.monotonic() - each.at_s
                each.cached = output.prefill_stats.num_cached_tokens
        if not has_computed and self.scheduler.has_requests():
            time.sleep(0.001)

    def begin(self, stored, free_places=PLACES - 32):
        """Afterwards only the source has these prefixes, and the other places are decoding."""
        self._core.abort_requests(list(self.scheduler.requests))
        self._set_clock(False)
        writers = [self.arrival([*prefix, 0]) for prefix in stored]
        self.serve(writers)
        while self.scheduler.has_requests() or self._core.batch_queue:
            self._step()
        assert self.scheduler.reset_prefix_cache()
        if self.source == "peer":
            self._copy_to_peer(writers)
        if self.source == "ssd":
            wait_idle(self._manager)
        if self.source in ("ssd", "peer"):
            assert self._manager.post("/cache/memory/cleanup")[0] == 200
        lengths = (32 + n % BLOCK_TOKENS for n in range(PLACES - free_places))
        self.serve([self.arrival(self.tokens(length), 100000) for length in lengths])
        self._set_clock(True)
        self.steps(5)

    def _set_clock(self, takes_time):
        """The connector must not measure steps that take no time."""
        self.runner.takes_time = takes_time
        if self.source not in ("offloading", "none"):
            times = self.scheduler.connector._scheduler._costs
            if takes_time:
                del times.begin_step
            else:
                begin_step = type(times).begin_step
                times.begin_step = lambda step, _: begin_step(times, step, waits_for_loads=True)

    def _copy_to_peer(self, writers):
        self._manager.sync()
        geometry = self.scheduler.connector._scheduler._managers.geometry
        with self._peer.connect() as cache:
            blocks = cache.namespace(geometry.identity, geometry.slot_bytes)
            for each in writers:
                with cache.start_prefetch([Keys(blocks, each.request.block_hashes)]) as prefetch:
                    prefetch.wait()
        self._peer.sync()
