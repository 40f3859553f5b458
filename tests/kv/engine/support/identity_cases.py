"""Cases for traffic_driver.py on what decides whether stored blocks hit."""

import copy
import ctypes
import hashlib
import importlib.metadata
import itertools
import json
import os
import platform
from pathlib import Path
from unittest import mock

import torch
from engines import tokens
from fakegpu import Driver
from kinds import IMAGE
from kvharness import Deployment, hashes, wait_for
from vllm.distributed.kv_transfer import get_kv_transfer_group


def hide_the_cpus_features():
    """They are part of an identity, but the tests' kernels do not use them."""
    torch.backends.cpu.get_cpu_capability = lambda: "AVX2"
    torch.cpu._is_amx_tile_supported = lambda: False


def hide_the_host():
    """Random weights depend on the CPU too. The released packages take a fingerprint for them."""
    from orbitkv.vllm._start.weight_sources import WeightSource

    hide_the_cpus_features()
    WeightSource.identify = lambda _source, options, *_: options.model_fingerprint


def stored_names(engine, folder):
    """The identities, and for each kind of request the last key that each group has saved."""
    config, prompt = engine.engine.vllm_config, tokens(1, 260)
    requests = {"text": {}, "salt": {"salt": "tenant"}}
    if config.lora_config:
        os.chdir(folder)  # vLLM hashes the adapter's path.
        with mock.patch.object(torch, "randn", torch.zeros):
            engine.write_adapter("adapter", 0)
        requests["lora"] = {"lora": ["tuned", 1, "adapter"]}
    if config.model_config.multimodal_config:
        image = {"prompt": [*prompt[:40], IMAGE, *prompt[40:]], "image": 0}
        requests |= {f"image, {name}": fields | image for name, fields in requests.items()}
    geometries = engine.side._managers.geometries
    versions = [f"{name} {importlib.metadata.version(name)}" for name in ("vllm", "transformers")]
    return {
        "environment": ", ".join([*versions, platform.machine()]),
        "identity": json.loads(geometries[0].identity),
        "namespaces": [
            [each.group, hashlib.sha256(each.identity.encode()).hexdigest(), each.slot_bytes]
            for each in geometries
        ],
        **{name: saved_keys(engine, {"prompt": prompt, **r}) for name, r in requests.items()},
    }


def saved_keys(engine, request):
    make_plan, last = engine.side.plan, {}

    def record(step):
        plan = make_plan(step)
        for save in plan.saves.values():
            last.update({group: keys[-1].hex() for group, keys, _ in save.parts()})
        return plan

    with mock.patch.object(engine.side, "plan", record):
        engine.ask(**request)
    assert last, "nothing was saved"
    return sorted(set(last.values()))


def ranks_by_access(manager):
    """Workers on the engine's cache plan, in each kind of GPU memory that vLLM allocates."""
    import extensible_cache_checks as gpu
    from vllm.v1.worker import utils

    connector, cpu = get_kv_transfer_group(), torch.device("cpu")
    config, plan = connector._config, connector._cache_config
    layout = config.cache_config.get_resolved_kv_cache_layout()

    def allocate(nbytes):
        raw = gpu.uint8_tensor_from_ptr(gpu.GpuBuffer(gpu.GPU, nbytes).address, nbytes, 0)
        return raw.view(utils._allocate_kv_cache_buffer(1, cpu).dtype)

    views = utils.allocate_kv_cache(plan, cpu, layout, allocate=allocate)
    ranks = {"ipc": gpu.Rank(manager, plan, views, config)}
    exportable = gpu.vmm_driver.MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR
    for access, handle_type in ("descriptors", exportable), ("staging", 0):
        own = gpu.pad_kv_cache_segments(
            copy.deepcopy(plan), layout, gpu.GRANULE, registers_memory=True
        )
        memory = gpu.ExtensibleKVCache(own, torch.device("cuda", 0), layout, handle_type)
        memory.allocate(memory.size)
        memory.commit(plan.num_blocks // 2, defragment=True, shrink=True)
        own.num_blocks = memory.num_committed_blocks
        ranks[access] = gpu.Rank(manager, own, memory.committed_views(own, layout), config)
        ranks[access].memory = memory
    return plan, ranks


def copy_block(writer, reader, number, group, key):
    from orbitkv import Chain
    from orbitkv.vllm._common.messages import Plan, Transfer

    for name in group.layer_names:
        writer.views[name][1].view(torch.uint8).random_()
    save, load = (Transfer(Chain(hashes(1, key)), [block], [(number, 1)]) for block in (1, 2))
    writer.worker.start_saves(Plan(writer.geometries, saves={0: save}))
    wait_for(lambda: getattr(writer.worker.take_report(), "saves", ()), "the save")
    reader.worker.start_loads(Plan(reader.geometries, loads={"r": load}))
    wait_for(lambda: reader.worker.take_ended_loads()[0], "the load")
    for name in group.layer_names:
        saved, loaded = writer.views[name][1], reader.views[name][2]
        assert torch.equal(saved.view(torch.uint8), loaded.view(torch.uint8)), (key, name)


def share_across_accesses(engine, library, folder):
    """Each worker loads what each other one has saved. Returns those that have used staging."""
    driver = Driver(Path(library), Path(folder, "gpu"), "host-access")
    os.environ.update(driver.env)
    ctypes.CDLL(f"{library}/libcuda.so.1")
    with Deployment(folder, logs=False) as kv:
        plan, ranks = ranks_by_access(kv.manager("--pool-size=128mb"))
        for writer, reader in itertools.permutations(ranks, 2):
            assert ranks[writer].worker.description.description == (
                ranks[reader].worker.description.description
            ), f"{writer} and {reader} have different identities"
            for number in plan.prefix_cacheable_group_ids:
                group, key = plan.kv_cache_groups[number], f"{writer} to {reader}"
                copy_block(ranks[writer], ranks[reader], number, group, key)
        return [name for name, rank in ranks.items() if rank.worker.slots.memory.staging_reason()]
