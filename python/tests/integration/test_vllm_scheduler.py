"""The vLLM connector's scheduler side, with a real manager. vLLM's few names are stand-ins."""

import importlib
import itertools
import sys
import types
from types import SimpleNamespace

import pytest
from kvharness import ROOT, hashes, wait_for

MIB = 1 << 20
BLOCKS = 6


@pytest.fixture
def scheduler(kv, monkeypatch):
    """Returns the scheduler and a manager whose pool holds 8 blocks of one token."""
    base = types.ModuleType("vllm.distributed.kv_transfer.kv_connector.v1.base")
    for kind in ("", "Handshake", "Worker"):
        setattr(base, f"KVConnector{kind}Metadata", object)
    package = types.ModuleType("orbitkv.vllm")
    package.__path__ = [str(ROOT / "python/orbitkv/vllm")]
    for module in (base, package):
        monkeypatch.setitem(sys.modules, module.__name__, module)
    side = importlib.import_module("orbitkv.vllm._scheduler")

    manager = kv.manager("--pool-size=8mb")
    extra = {"orbitkv.bootstrap_socket": manager.socket}
    extra |= dict.fromkeys(["orbitkv.timeout_ms", "orbitkv.query_timeout_ms"], 60000)
    transfer = {"engine_id": "e", "is_kv_consumer": True, "is_kv_producer": False}
    config = SimpleNamespace(
        kv_transfer_config=SimpleNamespace(kv_connector_extra_config=extra, **transfer),
        cache_config=SimpleNamespace(block_size=1),
        model_config=SimpleNamespace(enable_sleep_mode=False),
    )
    made = side.Scheduler(config, side.Options(config), side.Geometry("model", {}, [MIB]), None)
    yield made, manager
    made.close()


def test_an_abort_at_any_step_and_in_any_order_of_the_hooks_frees_the_pool(scheduler):
    side, manager = scheduler
    blocks = manager.connect().namespace("model", MIB)
    table = SimpleNamespace(get_block_ids=lambda: [list(range(BLOCKS))])
    loaded = SimpleNamespace(finished_recving={"r"}, kv_connector_worker_meta=None)
    hooks = [lambda: side.remove("r"), lambda: side.update(loaded)]
    request = SimpleNamespace(request_id="r", num_tokens=BLOCKS + 1, skip_reading_external_kv=False)
    request.mm_features = request.lora_request = None

    def leased():
        assert wait_for(lambda: side.match(request, 0), "the query") == BLOCKS
        assert manager.metric("orbitkv_query_reserved_bytes") == BLOCKS * MIB

    steps = [
        lambda: side.add(request),
        lambda: side.match(request, 0),
        leased,
        lambda: side.allocated("r", table, BLOCKS),
        lambda: side.plan(SimpleNamespace(preempted_req_ids=None)),
    ]
    for count, order in itertools.product(range(1, 6), (1, -1)):
        request.block_hashes = hashes(BLOCKS, (count, order))
        assert blocks.save(request.block_hashes, bytes(BLOCKS * MIB)) == BLOCKS
        for step in steps[:count] + 2 * hooks[::order]:
            step()
        wait_for(lambda: blocks.save(hashes(8, "fill"), bytes(8 * MIB)) == 8, "a full pool")
        manager.wait_metric("orbitkv_query_reserved_bytes", 0)
