"""The figures of `orbitkv status` and /ui are true, or say what they lack."""

import json
import re
import runpy
import signal

import pytest
from kvharness import ROOT, hashes, wait_for
from kvpeers import KIB, PATIENT, join
from test_cli import run

from orbitkv.lmcache._sizes import RECORD_BYTES


def page_of(manager, path="/ui"):
    page = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    return page(f"http://{manager.host}:{manager.http_port}{path}", 390)


def test_status_counts_lookups_and_restores_apart(manager):
    blocks = manager.connect().namespace("model", KIB)
    for seed in range(10):
        keys = hashes(16, seed)
        assert blocks.save(keys[:4], bytes(4 * KIB)) == blocks.lookup(keys) == 4
        assert blocks.restore(keys[:4], bytearray(4 * KIB)) == 4
    (member,) = json.loads(run(manager, "status", "--json").stdout)["members"]
    assert member["lookup_blocks"] == {"hit": 40, "evicted": 0, "new": 120, "failed": 0}
    assert {tier: n for tier, n in member["blocks_by_tier"].items() if n} == {"ram": 40}
    text = run(manager, "status").stdout
    assert re.search(r"BLOCKS LOOKED UP +FOUND\n\S+ +160 +25\.0 %", text), text
    assert re.search(r"\n160 +25\.0 % .*\n.*\nThese figures count plain lookups", text), text


def test_reads_of_metadata_are_not_in_the_hit_rate(manager):
    sizes = manager.connect().namespace("sizes", RECORD_BYTES)
    assert sizes.save([b"a"], bytes(RECORD_BYTES)) == 1
    assert sizes.restore([b"a", b"b"], bytearray(2 * RECORD_BYTES)) == 1
    assert manager.metric("orbitkv_demand_blocks_total") == 0


def test_the_clusters_figures_name_a_frozen_and_a_departed_member(kv):
    a, b = join(kv, kv.etcd(), ["a", "other-host"], ["a"], *PATIENT)
    assert a.connect().namespace("model", KIB).restore(hashes(4), bytearray(4 * KIB)) == 0
    assert run(a, "status").returncode == 0
    b.process.send_signal(signal.SIGSTOP)
    frozen = run(a, "status")
    b.process.send_signal(signal.SIGCONT)
    assert frozen.returncode == 1 and "miss reasons lack other-host" in frozen.stdout

    assert b.stop() == 0
    a.wait_metric("orbitkv_membership_members", 1)

    def missing():
        return json.loads(run(a, "status", "--json").stdout)["ceiling"]["missing"]

    wait_for(lambda: [m["registered"] for m in missing()] == [False], "the departure to show")
    departed = run(a, "status")
    assert departed.returncode == 0 and "other-host" in departed.stdout


@pytest.mark.browser
def test_the_page_shows_a_link_problem_and_a_stopped_manager(kv):
    a, b = join(kv, kv.etcd(), "ab", ["a"], *PATIENT)
    with page_of(a, "/ui/") as page:
        wait_for(lambda: "ready" in page.text("#summary"), "the summary")
        b.kill()
        wait_for(lambda: "link problem" in page.text("#members"), "the link problem")
        assert f"b at {b.host}:{b.grpc_port} does not answer" in page.text()
        a.kill()
        wait_for(lambda: page.text("#summary") == "not answering", "the summary to change")
        assert "out of date" in page.text()


@pytest.mark.browser
def test_the_page_works_without_metrics(kv):
    manager = kv.manager("--enable-prometheus=false")
    with page_of(manager) as page:
        wait_for(lambda: "ready" in page.text("#summary"), "the summary")
        assert page.text("#no-metrics") and "Block hit rate" not in page.text()
