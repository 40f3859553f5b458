"""A busy connection uses up its 2^30 stream ids within a day, and another takes its place."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest
from cluster import LONGEST_LEASE, start_together
from harness import wait_for
from history import replicas, verdicts
from launch import binary, program_env
from writes import is_steady


@pytest.mark.long
def test_no_request_fails_when_connections_run_out_of_stream_ids(tmp_path):
    library, source = tmp_path / "last_streams.so", Path(__file__).with_name("last_streams.c")
    options = ["-D_GNU_SOURCE", "-shared", "-fPIC", "-lnghttp2"]
    subprocess.run(["cc", "-o", library, source, *options], check=True)
    env = program_env({**os.environ, "LD_PRELOAD": str(library)})
    nodes = replicas(tmp_path, 3, *LONGEST_LEASE, "-replication-factor", 2)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            node.env = env
            stack.callback(node.close)
        start_together(nodes)
        wait_for(lambda: all(is_steady(n, 3) for n in nodes), 90, "all nodes to be ready")
        before = verdicts(nodes)
        command = [Path(binary()).with_name("ocachecli"), "--addr", f"127.0.0.1:{nodes[0].port}"]
        command += ["--mode=simple", "--timeout=60s", "bench", "--json", "--num-ops=5000"]
        result = json.loads(subprocess.check_output(command, env=env, timeout=250))
        assert (result["operations"], result["errors"], result["wrong_bytes"]) == (5000, 0, 0)
        assert verdicts(nodes) == before
        assert min(node.metric("ocache_connections_accepted_total") for node in nodes) > 50
