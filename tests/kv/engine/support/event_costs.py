"""Measures the connector's KV events inside an engine of one process, for bench/kv/vllm."""

import time
from contextlib import ExitStack
from unittest import mock

import msgspec

HOOKS = ("take_events", "describe", "publish", "step")


def serve(driver, requests, enabled):
    """As Driver.serve, with the CPU time of the hooks and of encoding what they return."""
    routers = driver.engine.engine_core.engine_core.scheduler.connector._scheduler.routers
    totals = {"events_s": 0, "blocks": 0}

    def timed(hook):
        def call(*args, **kwargs):
            start_s = time.thread_time()
            if events := hook(*args, **kwargs):
                msgspec.msgpack.encode(events)  # as vLLM's publisher does on its own thread
                stored = (event for event in events if hasattr(event, "token_ids"))
                totals["blocks"] += sum(len(event.block_hashes) for event in stored)
            totals["events_s"] += time.thread_time() - start_s
            return events

        return call

    with ExitStack() as undo:
        if not enabled:
            undo.enter_context(mock.patch.multiple(routers, _pool=None, _topic=""))
        for name in HOOKS:
            undo.enter_context(mock.patch.object(routers, name, timed(getattr(routers, name))))
        start_s = time.thread_time()
        result = driver.serve(requests)
        driver.drain()
        return {**result, **totals, "cpu_s": time.thread_time() - start_s}
