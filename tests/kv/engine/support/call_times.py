"""A timeline of an engine's main calls. This file is a plug-in of vLLM, and its client.

The engine has no wrappers, and so is no slower, except inside timeline_of().
"""

import contextlib
import functools
import json
import multiprocessing
import os
import shutil
import sys
import threading
import time
from pathlib import Path

HOOKS = """on_new_request get_num_new_matched_tokens update_state_after_alloc build_connector_meta
    update_connector_output request_finished handle_preemptions bind_connector_metadata
    start_load_kv wait_for_layer_load save_kv_layer wait_for_save get_transfer_results"""
CONNECTORS = "vllm.distributed.kv_transfer.kv_connector.v1"
METHODS = {
    "vllm.v1.request:Request": "__init__",
    "vllm.v1.core.sched.scheduler:Scheduler": "add_request schedule update_from_output",
    "vllm.v1.worker.gpu_worker:Worker": "execute_model sample_tokens",
    f"{CONNECTORS}.offloading_connector:OffloadingConnector": HOOKS,
    f"{CONNECTORS}.simple_cpu_offload_connector:SimpleCPUOffloadConnector": HOOKS,
    "orbitkv.vllm._connector:OrbitKVConnector": HOOKS,
    "orbitkv.vllm._worker.copies:Copier": "wait",
    "orbitkv.vllm._worker.checks:Checks": "count_correct",
}
SHORTEST_S = 50e-6


def plugin_env(folder):
    """The variables with which an engine loads the plug-in."""
    info = folder / "call_times-0.dist-info"
    info.mkdir(parents=True, exist_ok=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: call_times\nVersion: 0\n")
    (info / "entry_points.txt").write_text("[vllm.general_plugins]\ntimes = call_times:install\n")
    shutil.copy(__file__, folder)
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(folder)]))
    return {"PYTHONPATH": path, "OC_CALL_TIMES": str(folder)}


@contextlib.contextmanager
def timeline_of(server, title):
    """Append one reply to the list. Its timeline goes into a file beside the server's log."""
    from kvharness import wait_for

    folder, replies = Path(server.env["OC_CALL_TIMES"]), []
    asked, begun, ended = (folder / name for name in ("asked", "begun", "ended"))
    asked.touch()
    wait_for(begun.exists, "the timeline to begin")
    yield replies
    asked.unlink()
    wait_for(ended.exists, "the timeline to end")
    (reply,), calls = replies, json.loads(ended.read_text())
    begun.unlink()
    ended.unlink()
    lines = [f"TTFT {1000 * reply.first_token_s:.1f} ms", "start ms  took ms  thread, call, tokens"]
    for start_s, took_s, text in sorted(calls):
        if reply.sent_s <= start_s + took_s and start_s <= reply.token_times_s[0]:
            lines.append(f"{1000 * (start_s - reply.sent_s):8.2f} {1000 * took_s:8.2f}  {text}")
    assert len(lines) > 2, "the engine has recorded no call"
    path = server.log_path.with_name(f"timeline-{server.name}-{title}.txt")
    path.write_text("\n".join(lines) + "\n")


def _timed(name, method, calls):
    @functools.wraps(method)
    def call(*args, **kwargs):
        start_s = time.perf_counter()  # All processes of a host have the same clock.
        result = method(*args, **kwargs)
        took_s, tokens = time.perf_counter() - start_s, ""
        if name.endswith(".schedule"):
            tokens = result.total_num_scheduled_tokens
        elif name.endswith("matched_tokens"):
            tokens = result
        if took_s >= SHORTEST_S or tokens:
            calls.append((start_s, took_s, f"{threading.current_thread().name} {name} {tokens}"))
        return result

    return call


def _record(folder):
    calls = []
    with contextlib.ExitStack() as stack:
        for place, names in METHODS.items():
            module, owner = place.split(":")
            kind = getattr(sys.modules.get(module), owner, object)
            for name in names.split():
                if kind is not object and (method := vars(kind).get(name)):
                    setattr(kind, name, _timed(f"{owner}.{name}", method, calls))
                    stack.callback(setattr, kind, name, method)
        (folder / "begun").touch()
        while (folder / "asked").exists():
            time.sleep(0.05)
    (folder / "calls").write_text(json.dumps(calls[:]))
    (folder / "calls").rename(folder / "ended")


def _serve(folder):
    while True:
        time.sleep(0.25)
        if (folder / "asked").exists():
            _record(folder)


def install():
    """vLLM calls this in each of its processes. With one GPU, one runs scheduler and worker."""
    if multiprocessing.current_process().name.startswith("EngineCore"):
        folder = Path(os.environ["OC_CALL_TIMES"])
        threading.Thread(target=_serve, args=(folder,), daemon=True).start()
