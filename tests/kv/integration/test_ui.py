"""The manager's page at /ui."""

import html
import json
import os
import re
import runpy
import urllib.request
from pathlib import Path

import pytest
from kvharness import ROOT, hashes, wait_for
from kvpeers import PATIENT, count_remote_hits, join

HOSTILE = '<img src=x onerror="document.title=1">'


@pytest.mark.parametrize("path", ["/ui", "/ui/page.js", "/ui/page.css"])
def test_the_page_is_confined_to_its_own_files(manager, path):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{manager.host}:{manager.http_port}{path}") as reply:
        assert "default-src 'none'; script-src 'self'" in reply.headers["content-security-policy"]
        assert not re.search(r"innerHTML|insertAdjacentHTML|\beval\b", reply.read().decode())


@pytest.mark.browser
def test_a_browser_shows_members_hits_and_names_as_text(kv):
    browser = runpy.run_path(str(ROOT / "tests/e2e/browser.py"))
    assert browser["program"](), "no browser is installed: tools/deps browser"
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", "ab", *PATIENT)
    keys = hashes(4)
    a.connect().namespace("model", 1024).save(keys[:3], bytes(3072))
    a.sync()
    blocks = b.connect(instance=HOSTILE).namespace("model", 1024, model=f"org/{HOSTILE}")
    count_remote_hits(b, blocks, keys, 3)
    tiers = "orbitkv_cache_tier_block_requests_total"
    remote_percent = 100 * b.metric(tiers, tier="remote") / b.metric(tiers)
    url = f"http://{b.host}:{b.http_port}/ui"

    def shown():
        page = browser["text_of"](url)
        assert "<img" not in page
        return " ".join(html.unescape(re.sub("<[^>]*>", " ", page)).split())

    text = shown()
    for part in ("3.00 KiB of 64.0 MiB", "b (this manager)", f" {HOSTILE}", f"org/{HOSTILE}"):
        assert part in text
    assert float(re.search(r"From peers (\S+) %", text)[1]) == pytest.approx(
        remote_percent, abs=0.1
    )
    if pictures := os.environ.get("OC_PICTURES"):
        Path(pictures).mkdir(parents=True, exist_ok=True)
        browser["picture"](url, f"{pictures}/kv-desk.png", (1280, 1000), virtual_ms=9000)
        browser["picture"](url, f"{pictures}/kv-phone.png", (500, 1700), dark=True)
    assert a.stop() == 0
    b.wait_metric("orbitkv_membership_members", 1)
    # After a stall, the notice can briefly be that the manager is not ready.
    wait_for(lambda: "Absent catalog nodes: a." in shown(), "the notice")


@pytest.mark.browser
def test_a_phone_leads_with_the_token_hit_rate_and_counts_each_miss_once(kv):
    etcd = kv.etcd()
    manager = kv.member(etcd, "a", "a", f"--ssd-cache-path={kv.directory}/ssd")
    cache, keys = manager.connect(instance="engine-" * 8), hashes(4)
    blocks = cache.namespace("model", 1024, model="organization/" + "Long-Name" * 8)
    blocks.save(keys[:3], bytes(3072))
    assert blocks.restore(keys, bytearray(4096)) == 3
    cache.count_prompt(80, 48)
    manager.wait_metric("orbitkv_prompt_wanted_tokens_total", 80)
    for tier in ("ssd", "remote"):
        assert manager.metric(f"orbitkv_{tier}_misses_total", reason="not_found") == 1
    page_of = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    with page_of(f"http://{manager.host}:{manager.http_port}/ui", 390) as page:
        figures = wait_for(lambda: page.text("#figures"), "the figures")
        assert figures.startswith("Token hit rate 60.0 % Block hit rate 75.0 % From DRAM 75.0 %")
        assert re.fullmatch(r"not_cached [^\d]+ 1 100.0 %", page.text("#misses tbody"))
        assert "not_found" not in page.text()
        for width in (320, 390, 1280):
            page.resize(width)
            assert page.overflowing() == []


@pytest.mark.browser
def test_a_browser_shows_the_eviction_age_of_the_tiers_that_evict(kv):
    manager = kv.manager("--pool-size=4mb")
    blocks = manager.connect().namespace("model", 65536)
    for seed in range(100):
        assert blocks.save(hashes(4, seed), bytes(4 * 65536)) == 4
    page_of = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    with page_of(f"http://{manager.host}:{manager.http_port}/ui", 390) as page:
        storage = wait_for(lambda: page.text("#store"), "the figures")
    assert re.findall(r"Mean eviction age, (\w+) \d+ s", storage) == ["DRAM"]


def test_the_page_explains_every_reason_for_a_miss(manager):
    reasons = re.findall(r'miss_reasons_total\{reason="(\w+)"', manager.get("/metrics")[1])
    table = re.search(r"MISS_REASONS = \{(.*?)\};", manager.get("/ui/page.js")[1], re.DOTALL)[1]
    assert re.findall(r'(\w+): "', table) == reasons


@pytest.mark.browser
def test_a_browser_asks_for_a_token(kv):
    browser = runpy.run_path(str(ROOT / "tests/e2e/browser.py"))
    (kv.directory / "tokens").write_text("secret\n")
    manager = kv.manager(f"--http-token-file={kv.directory / 'tokens'}")
    page = browser["text_of"](f"http://{manager.host}:{manager.http_port}/ui")
    assert '<form id="login">' in page
    assert re.search("<main[^>]*hidden", page)


def open_page(manager):
    page_of = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    return page_of(f"http://{manager.host}:{manager.http_port}/ui", 1280)


@pytest.mark.browser
def test_a_browser_accepts_a_token_that_is_pasted_with_bearer(kv):
    (kv.directory / "tokens").write_text("secret\n")
    with open_page(kv.manager(f"--http-token-file={kv.directory / 'tokens'}")) as page:
        wait_for(lambda: "requires a bearer token" in page.text(), "the form")
        page.evaluate('document.getElementById("token").value = "Bearer secret"')
        page.evaluate('document.getElementById("login").requestSubmit()')
        wait_for(lambda: "64.0 MiB" in page.text(), "the figures")


@pytest.mark.browser
def test_a_browser_keeps_listing_a_crashed_peer_that_held_no_catalog(kv):
    a, crashed = join(kv, kv.etcd(), ["a", "crashed-peer"], "a")
    crashed.kill()
    a.wait_metric("orbitkv_membership_members", 1)
    with open_page(a) as page:
        wait_for(lambda: "a (this manager)" in page.text(), "the members")
        assert "crashed-peer" in page.text()


@pytest.mark.browser
def test_a_browser_shows_what_served_the_prompts_and_why_engines_differ(kv):
    a, b = join(kv, kv.etcd(), "ab", "ab", *PATIENT)
    for manager, rank, block_tokens in ((a, 0, 16), (a, 1, 16), (b, 0, 64), (b, 1, 64)):
        identity = {"engine": "vllm", "weights": "w", "tensor_rank": [rank, 2]}
        identity |= {"block_tokens": block_tokens}
        cache = manager.connect(instance=HOSTILE)
        kv.enter_context(cache.namespace(json.dumps(identity), 8))
    cache.count_prefill(1000, 700, 200)
    b.wait_metric("orbitkv_prompt_tokens_total", 1000)
    page_of = runpy.run_path(str(ROOT / "tests/e2e/browser_page.py"))["Page"]
    with page_of(f"http://{b.host}:{b.http_port}/ui", 390) as page:
        assert wait_for(lambda: page.text("#differences"), "the comparison") == (
            f"{HOSTILE} on b and {HOSTILE} on a run one model but share no blocks. "
            "They differ in block_tokens (64 and 16)."
        )
        assert page.text("#prompts") == "Engine cache 70.0 % OrbitKV 20.0 % Prefill 10.0 %"
        assert page.overflowing() == []
