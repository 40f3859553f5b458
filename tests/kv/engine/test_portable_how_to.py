"""Runs the commands of the page "Share between differing engines"."""

import contextlib
import json
import os
import re
import signal
import subprocess
import tempfile

import pytest
from engines import DEADLINE_S
from kvharness import ROOT, Process
from sharing import FETCHED, PREFIX_BYTES, PREFIX_TOKENS, saving, two_managers


@contextlib.contextmanager
def serving(kv, manager, command):
    with tempfile.TemporaryDirectory(prefix="engine") as scratch:
        env = {"ORBITKV_BOOTSTRAP_SOCKET": str(manager.socket), "TMPDIR": scratch}
        log = kv.directory / f"engine-{manager.name}.log"
        server = kv.own(Process(log, ["bash", "-c", f"exec env {command}"], env))
        server.spawn(start_new_session=True, cwd=ROOT)
        try:
            yield server
        finally:
            server.process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                server.process.wait(30)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def reply_to(command):
    return json.loads(subprocess.check_output(["bash", "-c", command], timeout=DEADLINE_S))


@pytest.mark.alone
def test_sglang_continues_what_three_ranks_of_vllm_have_computed(tmp_path):
    page = (ROOT / "docs/how-to/without-a-gpu.md").read_text()
    start_a, start_b, ask_a, ask_b = re.findall(r"^```sh\n(.*?)^```", page, re.M | re.S)
    with (
        two_managers(tmp_path) as (kv, a, b),
        serving(kv, a, start_a) as vllm,
        serving(kv, b, start_b) as sglang,
    ):
        vllm.wait_until(lambda: "startup complete" in vllm.log(), "vLLM", DEADLINE_S)
        sglang.wait_until(lambda: "ready to roll" in sglang.log(), "SGLang", DEADLINE_S)
        with saving(a):
            first = reply_to(ask_a)
        second = reply_to(ask_b)
        assert second["text"] == first["choices"][0]["text"]
        assert second["meta_info"]["cached_tokens_details"]["storage"] == PREFIX_TOKENS
        assert b.metric(FETCHED) == PREFIX_BYTES
