"""Imports SGLang once, and forks HTTP servers. sglang_servers.py controls it."""

import base64
import contextlib
import ctypes
import fcntl
import functools
import json
import multiprocessing
import os
import pickle
import runpy
import shutil
import signal
import sys
import time
import traceback
from pathlib import Path

import sglang_on_cpu  # noqa: F401

# isort: split
import last_logits
import sglang.srt.entrypoints.http_server
import sglang.srt.models.registry  # noqa: F401
import torch
from driver import prompt, serve
from safetensors.torch import load_file, save
from sglang.launch_server import run_server
from sglang.srt.managers import scheduler
from sglang.srt.managers.scheduler_components import weight_updater
from sglang.srt.mem_cache.pool_host import base
from sglang.srt.model_executor.model_runner import ModelRunner
from sglang.srt.model_executor.model_runner_components.weight_updater import WeightUpdater
from sglang.srt.models.deepseek_common import attention_backend_handler as mla
from sglang.srt.plugins import load_plugins
from sglang.srt.runtime_context import get_parallel
from sglang.srt.server_args import prepare_server_args
from transformers import AutoModel, AutoTokenizer

from orbitkv._identity.engine_code import files_of

CHANGED = "model.layers.0.self_attn.v_proj.weight"

servers = set()


def unpinned(make, *args, pin_memory=False, **kwargs):
    return make(*args, **kwargs)


def hold_while_locked(path, owner, name):
    """Each call first adds a byte to the file."""
    method = getattr(owner, name)

    def held(*args):
        with open(path, "ab", buffering=0) as gate:
            gate.write(b".")
            fcntl.flock(gate, fcntl.LOCK_SH)
        return method(*args)

    setattr(owner, name, held)


def log_parents(path, owner):
    """Each saved page adds a line with its parent and its key."""
    method = owner.save

    def logged(pool, keys, *args):
        with open(path, "ab", buffering=0) as log:
            log.writelines(b"%s,%s\n" % each for each in zip(keys.parents, keys, strict=True))
        return method(pool, keys, *args)

    owner.save = logged


def skip_loads(path, owner):
    """The file names a pool, whose loads then succeed without a copy."""
    method = owner._copy

    def copy(cache, name, keys, slots, load):
        if load and name == Path(path).read_text():
            return [True] * len(keys)
        return method(cache, name, keys, slots, load)

    owner._copy = copy


def zero_loads(path, owner):
    """The file names a host pool, whose pages are then zeroed after their load."""
    method = owner._copy

    def copy(storage, name, keys, slots, load):
        copied = method(storage, name, keys, slots, load)
        if load and name == Path(path).read_text():
            regions = host_pools[str(name)].get_page_buffer_meta(slots)
            for address, size in zip(*regions, strict=True):
                ctypes.memset(address, 0, size)
        return copied

    def remember(storage, pool, name):
        host_pools[str(name)] = pool
        register(storage, pool, name)

    host_pools, register = {}, owner.register_mem_host_pool_v2
    owner._copy, owner.register_mem_host_pool_v2 = copy, remember


def lose_weights_in_a_release(path):
    """A CPU has no memory saver, so a release keeps the weights.

    Once the file exists, the last rank loses some of them.
    """
    import_state = weight_updater._import_static_state

    def resume(model, state):
        import_state(model, state)
        if Path(path).exists() and get_parallel().tp_rank == get_parallel().tp_size - 1:
            model.model.layers[0].mlp.down_proj.weight.data.zero_()

    weight_updater._import_static_state = resume


def roll_out_after_loading(target):
    """The model's path is a link, which then points to `target`."""
    load_model = ModelRunner.load_model

    def load_and_roll_out(runner):
        load_model(runner)
        link = Path(runner.model_config.model_path)
        link.with_suffix(".new").symlink_to(target)
        link.with_suffix(".new").replace(link)

    ModelRunner.load_model = load_and_roll_out


def load_a_tower(folder):
    """The model then has a part from that folder, as LLaVA has its vision tower."""
    load_model = ModelRunner.load_model

    def load_with_tower(runner):
        load_model(runner)
        runner.model.vision_tower = AutoModel.from_pretrained(folder)

    ModelRunner.load_model = load_with_tower


def log_drafts(path):
    """Each prefill adds a line with its tokens and the draft model's last hidden state."""
    from sglang.srt.speculative import eagle_worker_v2 as eagle

    owner = getattr(eagle, "EagleDraftWorker", eagle.EAGLEWorkerV2)  # 1.0.2 has only the second.
    method = owner._draft_extend_for_prefill

    def logged(worker, batch, *args, **kwargs):
        draft = method(worker, batch, *args, **kwargs)
        with open(path, "ab", buffering=0) as log:
            for req, length, state in zip(
                batch.reqs, batch.seq_lens, draft.hidden_states, strict=True
            ):
                line = [str(list(req.full_untruncated_fill_ids[:length])), state.tolist()]
                log.write(json.dumps(line).encode() + b"\n")
        return draft

    owner._draft_extend_for_prefill = logged


def delay(seconds, owner, name):
    method = getattr(owner, name)

    def delayed(*args, **kwargs):
        time.sleep(seconds)
        return method(*args, **kwargs)

    setattr(owner, name, delayed)


def update_from_a_folder(updater, request):
    """The checkpoint engine needs a GPU. The scheduler's part of the call remains SGLang's own."""
    return updater.update_weights_from_disk(request.zmq_handles["folder"], "auto")


def install_gates():
    from orbitkv.sglang import OrbitKVStorage
    from orbitkv.sglang._exact import ExactPool

    if path := os.environ.get("CHECK_GATE"):
        hold_while_locked(path, OrbitKVStorage, "intact_pages")
    if path := os.environ.get("LOAD_GATE"):
        hold_while_locked(path, ExactPool, "restore")
    if path := os.environ.get("SAVE_GATE"):
        hold_while_locked(path, ExactPool, "save")
    if path := os.environ.get("PARENT_LOG"):
        log_parents(path, ExactPool)
    if path := os.environ.get("SKIPPED_POOL"):
        from orbitkv.sglang import OrbitKVLinker  # It is missing if SGLang lacks its base.

        skip_loads(path, OrbitKVLinker)
    if path := os.environ.get("ZEROED_POOL"):
        zero_loads(path, OrbitKVStorage)
    if path := os.environ.get("LOST_WEIGHTS"):
        lose_weights_in_a_release(path)
    if target := os.environ.get("ROLL_OUT"):
        roll_out_after_loading(target)
    if folder := os.environ.get("TOWER"):
        load_a_tower(folder)
    if path := os.environ.get("DRAFT_LOG"):
        log_drafts(path)
    if seconds := os.environ.get("COPY_DELAY_S"):
        delay(float(seconds), ExactPool, "copy")


def run_script(arguments):
    sys.argv = arguments
    runpy.run_path(arguments[0], run_name="__main__")


def run(arguments):
    # The ranks are forked too.
    multiprocessing.set_start_method("fork", force=True)
    multiprocessing.set_start_method = lambda *_args, **_kwargs: None
    # SGLang would refuse to start unless 10 GiB stay free.
    base.HICACHE_HOST_MEMORY_RESERVE_BYTES = 0
    # LoRA and the file backend ask for pinned memory, which needs a GPU.
    for name in ("arange", "empty", "full", "ones", "tensor", "zeros"):
        setattr(torch, name, functools.partial(unpinned, getattr(torch, name)))
    # torch_native computes MLA only in the absorbed form.
    mla.AttentionBackendRegistry.register("torch_native", lambda *_: mla.AttnForwardMethod.MLA)
    scheduler.TEST_RETRACT = "SGLANG_TEST_RETRACT" in os.environ  # It was read before the fork.
    WeightUpdater.update_weights_from_ipc = update_from_a_folder
    exec(os.environ.get("CHANGE_OF_SGLANG", ""), {})
    load_plugins()
    install_gates()
    last_logits.install()
    run_server(prepare_server_args(arguments))


def stop(pid):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    servers.remove(pid)


class Driver:
    stop = staticmethod(stop)

    def __init__(self, _options):
        files_of("sglang")  # Otherwise each rank of each server would read them.

    def start(self, arguments, log, env, is_script=False):
        """A script saves the time of importing SGLang in this way."""
        if pid := os.fork():
            os.setpgid(pid, pid)
            servers.add(pid)
            return pid
        try:
            os.environ.update(env)
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND), 1)
            os.dup2(1, 2)
            (run_script if is_script else run)(arguments)
        except BaseException:
            traceback.print_exc()
        os._exit(1)

    def has_exited(self, pid):
        return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

    def write_model(self, source, folder):
        """A copy with other weights."""
        shutil.copytree(source, folder)
        tensors = load_file(Path(source, "model.safetensors"))
        tensors[CHANGED] *= -1
        Path(folder, "model.safetensors").write_bytes(save(tensors))
        return folder

    def prompt(self, model, seed, length):
        return prompt(AutoTokenizer.from_pretrained(model), seed, length)

    def serialize_weights(self, folder, names=(CHANGED,)):
        """For /update_weights_from_tensor. By default, those in which write_model() differs."""
        tensors = load_file(Path(folder, "model.safetensors"))
        return base64.b64encode(pickle.dumps([(name, tensors[name]) for name in names])).decode()

    def write_adapter(self, folder, seed, alpha=8):
        """A LoRA adapter for the tiny Qwen3. Files that exist are overwritten in place."""
        torch.manual_seed(seed)
        tensors = {}
        for layer in range(4):
            module = f"base_model.model.model.layers.{layer}.self_attn.o_proj"
            tensors[f"{module}.lora_A.weight"] = torch.randn(8, 128) / 5
            tensors[f"{module}.lora_B.weight"] = torch.randn(128, 8) / 5
        config = {"peft_type": "LORA", "r": 8, "lora_alpha": alpha, "target_modules": ["o_proj"]}
        Path(folder).mkdir(exist_ok=True)
        Path(folder, "adapter_config.json").write_text(json.dumps(config))
        Path(folder, "adapter_model.safetensors").write_bytes(save(tensors))
        return folder


if __name__ == "__main__":
    try:
        serve(Driver)
    finally:
        for each in list(servers):
            stop(each)
