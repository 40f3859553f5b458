"""Checks the identities of the plug-in when LMCache's own factory makes it. usage: SOCKET"""

import argparse
import dataclasses
import json
import sys
import time
from unittest import TestCase, mock

import torch
from lmcache.v1.distributed.api import MemoryLayoutDesc, ObjectKey, ObjectKeyIdentity
from lmcache.v1.distributed.l2_adapters import config, create_l2_adapter
from lmcache.v1.distributed.l2_adapters.native_connector_l2_adapter import encode_storage_key
from lmcache.v1.multiprocess.config import MPServerConfig

from orbitkv.lmcache import _internals
from orbitkv.lmcache._plugin import _SETTINGS


def adapter_config(package="orbitkv", **entries):
    adapter = {
        "type": "native_plugin",
        "module_path": f"{package}.lmcache",
        "class_name": "OrbitKVPlugin",
        "adapter_params": {
            "orbitkv.model_fingerprint": "f",
            "orbitkv.bootstrap_socket": sys.argv[1],
            "orbitkv.timeout_ms": 30000,
        },
        **entries,
    }
    arguments = argparse.Namespace(l2_adapter=[json.dumps(adapter)])
    return config.parse_args_to_l2_adapters_config(arguments).adapters[0]


def identity(server, **entries):
    """The plug-in finds `server` here, as it does in LMCache's run_cache_server."""
    adapter = create_l2_adapter(adapter_config(**entries))
    try:
        return adapter._client._size_blocks.identity
    finally:
        adapter.close()


names = {field.name for field in dataclasses.fields(MPServerConfig)} | set(vars(adapter_config()))
missing = names - set(_SETTINGS.kinds)
assert not missing, f"classify these in orbitkv/lmcache/_plugin.py: {missing}"
# The text of a key has these, and the plug-in splits it accordingly.
in_keys = {"chunk_hash", "model_name", "kv_rank", "object_group_id", "cache_salt"}
assert {field.name for field in dataclasses.fields(ObjectKeyIdentity)} == in_keys

plain = identity(MPServerConfig())
assert plain == identity(MPServerConfig(), package="released")
assert plain == identity(MPServerConfig(port=1, chunk_size=512), shared=True)
distinct = [
    plain,
    identity(MPServerConfig(engine_type="blend")),
    identity(MPServerConfig(), serde={"type": "fp8", "fp8_dtype": "float8_e4m3fn"}),
    identity(MPServerConfig(), serde={"type": "fp8", "fp8_dtype": "float8_e5m2"}),
]
assert len(set(distinct)) == len(distinct), distinct


def stores(server):
    """Whether a chunk is stored. The adapter's own thread must not take the completion."""
    adapter = create_l2_adapter(adapter_config())
    plugin = adapter._client
    with mock.patch.object(plugin, "drain_completions", list):
        plugin.submit_batch_set(["model@0@0@00"], [memoryview(b"data")])
        adapter.close()
    ((_job, succeeded, _error, _results),) = plugin.drain_completions()
    return succeeded


def is_found(server, shape, dtype, stored=False):
    """Looks a chunk up as LMCache does, and with `stored` stores it first."""
    adapter = create_l2_adapter(adapter_config())
    plugin, key = adapter._client, ObjectKey(b"hash", f"model-{shape[-1]}", 0)
    layouts = {0: MemoryLayoutDesc([torch.Size(shape)], [dtype])}

    def look_up():
        task = adapter.submit_lookup_and_lock_task([key], layouts)
        while (found := adapter.query_lookup_and_lock_result(task)) is None:
            time.sleep(0.01)
        return found.test(0)

    try:
        if stored:
            look_up()
            plugin.submit_batch_set([encode_storage_key(key)], [memoryview(b"data")])
            plugin._jobs.drain()
        return look_up()
    finally:
        adapter.close()


assert is_found(MPServerConfig(), (4, 256, 384), torch.float16, stored=True)
assert is_found(MPServerConfig(), (4, 256, 384), torch.float16)
assert not is_found(MPServerConfig(), (4, 256, 384), torch.bfloat16)
with TestCase().assertLogs("orbitkv", "WARNING") as logs:
    assert not is_found(MPServerConfig(), (4, 256, 576), torch.float16, stored=True)
assert ["multi-head latent attention" in line for line in logs.output] == [True]

assert stores(MPServerConfig())
with TestCase().assertLogs("orbitkv", "WARNING") as logs:
    assert stores(None)
    assert "running LMCache server" in logs.output.pop()
    for name in ("_ADAPTER_CONFIG", "_SERVER_CONFIG"):
        with mock.patch.object(_internals, name, "Renamed"):
            assert not stores(MPServerConfig())
        assert "cannot find LMCache's Renamed" in logs.output.pop()
print("passed")
