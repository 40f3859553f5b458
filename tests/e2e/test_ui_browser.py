"""The page at /ui in a real browser without a screen: what it says, and that it fits a telephone and a desk, by day and by
night. Pictures go to $OC_PICTURES, if that is set."""

import os
import re
import shutil
import struct
import time
import zlib

import pytest

import browser
from browser_page import Page
from cluster import Member, all_see, free_ports, start_together
from harness import wait_for
from test_replication_admin import settled
from test_ui import HOSTILE, data

pytestmark = pytest.mark.browser
SIZES = {"phone": (390, 844), "desk": (1280, 800)}


@pytest.fixture(scope="module", autouse=True)
def there_is_one():
    if browser.program() is None:
        pytest.fail("no browser is installed: tools/deps browser")


@pytest.fixture(scope="module")
def ring(tmp_path_factory):
    """Three nodes with some traffic, one of them with markup for a name."""
    gossip = free_ports(3)
    ids = ["node-1", "node-2", HOSTILE]
    folder = tmp_path_factory.mktemp("ring")
    nodes = [Member(folder / str(i), ids[i], gossip[i], [p for p in gossip if p != gossip[i]]) for i in range(3)]
    try:
        start_together(nodes)
        all_see(nodes, active=3)
        with nodes[0].client() as c:
            for i in range(300):
                c.put(f"k{i}", b"v" * 3000)
                c.find(f"k{i * 2}")
        wait_for(lambda: sum(data(nodes[0])["history"]["calls"]) > 0, 30, "a sample")
        yield nodes
    finally:
        for n in nodes:
            n.close()


def pixels(path):
    """(width, height, [rows of (r, g, b)]) of a PNG as the browser writes them: 8 bits, RGB or RGBA."""
    raw = open(path, "rb").read()
    assert raw[:8] == b"\x89PNG\r\n\x1a\n"
    at, body = 8, b""
    while at < len(raw):
        size, kind = struct.unpack(">I4s", raw[at:at + 8])
        if kind == b"IHDR":
            width, height, depth, colour = struct.unpack(">IIBB", raw[at + 8:at + 18])
        elif kind == b"IDAT":
            body += raw[at + 8:at + 8 + size]
        at += 12 + size
    step = {2: 3, 6: 4}[colour]
    assert depth == 8
    plain, above, rows = zlib.decompress(body), bytearray(width * step), []
    for y in range(height):
        kind, line = plain[y * (width * step + 1)], bytearray(plain[y * (width * step + 1) + 1:(y + 1) * (width * step + 1)])
        for i in range(len(line)):
            a, b, c = line[i - step] if i >= step else 0, above[i], above[i - step] if i >= step else 0
            if kind == 1:
                line[i] = (line[i] + a) & 255
            elif kind == 2:
                line[i] = (line[i] + b) & 255
            elif kind == 3:
                line[i] = (line[i] + (a + b) // 2) & 255
            elif kind == 4:
                p = a + b - c
                line[i] = (line[i] + min((abs(p - a), 0, a), (abs(p - b), 1, b), (abs(p - c), 2, c))[2]) & 255
        rows.append([tuple(line[i:i + 3]) for i in range(0, len(line), step)])
        above = line
    return width, height, rows


def test_the_document_names_every_node_as_text(ring):
    dom = browser.text_of(ring[0].url("/ui"))
    escaped = HOSTILE.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    table = dom[dom.index("<tbody"):dom.index("</tbody>")]
    for name in ("node-1", "node-2", escaped):
        assert name in table, name
    assert table.count("● active") == 3 and table.count("(this node)") == 1
    assert "<img" not in dom and dom.count("<script") == 1
    assert 'id="main"' in dom and not re.search(r'<main[^>]*hidden', dom)
    assert data(ring[0])["cluster"]["epoch"] in dom and "Isolated: no" in dom
    assert len(re.findall(r'<path[^>]*class="cell n\d', dom)) > 50  # the ring is drawn
    assert len(re.findall(r'<path[^>]*class="line', dom)) >= 4  # and so is the traffic


def test_a_single_node_has_a_page(new_node):
    n = new_node()
    dom = browser.text_of(n.url("/ui"))
    assert "single node" in dom and "Keys on this node" in dom
    assert re.search(r'<section id="cluster"[^>]*hidden', dom)


def test_without_a_token_the_page_asks_for_one(new_node, tmp_path):
    (tmp_path / "tokens").write_text("secret-of-the-page\n")
    n = new_node("-auth-token-file", str(tmp_path / "tokens"))
    dom = browser.text_of(n.url("/ui"))
    assert re.search(r'<form id="login">', dom) and re.search(r'<main[^>]*hidden', dom)


@pytest.mark.parametrize("dark", [False, True], ids=["light", "dark"])
@pytest.mark.parametrize("place", SIZES)
def test_it_fits_and_follows_the_colour_scheme(ring, tmp_path, place, dark):
    size = SIZES[place]
    path = tmp_path / f"ui-{place}-{'dark' if dark else 'light'}.png"
    browser.picture(ring[0].url("/ui"), path, size, dark)
    width, height, rows = pixels(path)
    assert (width, height) == size
    back = rows[3][3]
    assert (sum(back) < 3 * 60) == dark and (sum(back) > 3 * 200) == (not dark)
    # Nothing sticks out on the right: the margin there is the background all the way down.
    assert all(sum(abs(a - b) for a, b in zip(row[x], back)) < 12 for row in rows[:height - 8] for x in range(width - 6, width))
    # The ring is in the first view, in at least three colours besides grey ones.
    strong = {tuple(v // 24 for v in p) for row in rows[::2] for p in row[::2] if max(p) - min(p) > 80}
    assert len(strong) >= 3
    if os.environ.get("OC_PICTURES"):
        os.makedirs(os.environ["OC_PICTURES"], exist_ok=True)
        shutil.copy(path, os.environ["OC_PICTURES"])


def test_a_dead_replica_shows_before_the_heartbeat_timeout(tmp_path):
    gossip = free_ports(2)
    args = ("-replication-factor", "2", "-lease-duration", "4s", "-heartbeat-timeout", "10m", "-zone", "<i>z")
    one, two = nodes = [Member(tmp_path / str(i), name, gossip[i], gossip, *args) for i, name in enumerate(["1", HOSTILE])]  # "1" is the tie-breaker
    try:
        start_together(nodes)
        all_see(nodes, active=2)
        settled(nodes)
        two.kill()
        wait_for(lambda: one.metrics()['ocache_replication_members{health="down"}'] == 1, 60, "the verdict")
        with one.client() as c:
            for i in range(7):
                c.put(f"k{i}", b"v")
        dom = browser.text_of(one.url("/ui"))
    finally:
        for n in nodes:
            n.close()
    escaped = HOSTILE.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    assert f"Replicas that do not answer: {escaped} (down)." in dom and "✕ down" in dom
    assert f"<strong>{escaped}</strong>: down, zone &lt;i&gt;z, 7 hints wait for it." in dom
    assert "<dt>Under-replicated</dt><dd>100.0&nbsp;% of the ring</dd>" in dom and "<img" not in dom


def test_with_one_copy_a_dead_nodes_share_is_unavailable(tmp_path):
    gossip, keys = free_ports(3), [f"{i}/key" for i in range(600)]
    args = ("-lease-duration", "4s", "-heartbeat-timeout", "10m")
    nodes = [Member(tmp_path / str(i), f"node{i}", gossip[i], gossip, *args) for i in range(3)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        all_see(nodes, active=3)
        settled(nodes)
        with nodes[0].client() as c:
            for key in keys:
                c.put(key, b"v")
            nodes[2].kill()
            wait_for(lambda: nodes[0].metrics()['ocache_replication_members{health="down"}'] == 1, 60, "the verdict")
            missed = sum(c.find(key) is None for key in keys) / len(keys)
        dom = browser.text_of(nodes[0].url("/ui"))
    finally:
        for n in nodes:
            n.close()
    shown = float(re.search(r"<dt>Unavailable</dt><dd>([\d.]+)", dom)[1]) / 100
    assert abs(shown - missed) < 0.1 and "2 of 3" in dom
    assert "node2. Their values cannot be read until they return." in dom


@pytest.mark.timeout(300)
def test_the_page_stays_true_for_70_seconds_after_a_kill(tmp_path):
    """That is past the heartbeat timeout, at which gossip takes the node out of the ring."""
    gossip, keys = free_ports(3), [f"{i}/key" for i in range(600)]
    nodes = [Member(tmp_path / str(i), f"node{i}", gossip[i], gossip, "-heartbeat-timeout", "1m") for i in range(3)]
    try:
        start_together(nodes)
        all_see(nodes, active=3)
        settled(nodes)
        with nodes[0].client() as c, Page(nodes[0].url("/ui"), 1280) as page:
            for key in keys:
                c.put(key, b"v")
            wait_for(lambda: "3 of 3" in page.text("#figures"), 60, "the page")
            nodes[2].kill()
            end = time.monotonic() + 70
            wait_for(lambda: "✕ down" in page.text("#nodes"), 60, "the verdict")
            missed = sum(c.find(key) is None for key in keys) / len(keys)
            rows = [(m["id"], m["owned"], m["calls"]) for m in data(nodes[0])["cluster"]["nodes"]]
            events = page.text("#events")
            assert events.count("→ down") == 1 and "→ active" not in events
            while time.monotonic() < end:
                assert page.text("#nodes").count("● active") == 2 and "✕ down" in page.text("#nodes")
                assert "2 of 3" in page.text("#figures") and "node2" in page.text("#notice")
                assert page.evaluate("document.querySelector('#ring .middle').textContent") == "2"
                shown = float(re.search(r"Unavailable ([\d.]+)", page.text("#replication-facts"))[1]) / 100
                assert abs(shown - missed) < 0.1 and page.text("#events") == events
                assert [(m["id"], m["owned"], m["calls"]) for m in data(nodes[0])["cluster"]["nodes"]] == rows
                time.sleep(1)  # between two looks
            assert page.text("#legend-calls").endswith(" 0 failed")
    finally:
        for n in nodes:
            n.close()


def test_the_page_agrees_with_its_banner_as_all_nodes_die(tmp_path):
    gossip = free_ports(3)
    nodes = [Member(tmp_path / str(i), f"node{i}", gossip[i], gossip) for i in range(3)]
    try:
        start_together(nodes)
        all_see(nodes, active=3)
        with Page(nodes[0].url("/ui"), 1280) as page:
            wait_for(lambda: "3 of 3" in page.text("#figures"), 60, "the page")
            nodes[1].kill()
            nodes[2].kill()
            wait_for(lambda: "Requests are refused" in page.text("#notice"), 60, "the refusal")
            assert "0 of 3" in page.text("#figures") and "● active" not in page.text("#nodes")
            nodes[0].kill()
            wait_for(lambda: "does not answer" in page.text("#notice"), 60, "the failure")
            assert page.text("#summary") == "no answer" and "Active nodes unknown" in page.text("#figures")
    finally:
        for n in nodes:
            n.close()


def test_a_wrong_token_can_be_replaced(new_node, tmp_path):
    (tmp_path / "tokens").write_text("secret-of-the-admin\nsecret-of-the-page metrics\nsecret-of-a-reader read\n")
    n = new_node("-auth-token-file", str(tmp_path / "tokens"))
    script = """const seen = [], $ = (id) => document.getElementById(id);
        const pause = () => new Promise((done) => setTimeout(done, 1000));
        const page = await (await fetch("/ui")).text(); // which refuses to be in a frame
        await pause();
        document.write(page);
        document.close();
        for (const token of ["\\u201csecret-of-the-page\\u201d", "secret-of-a-reader", "secret-of-the-page"]) {
            await pause();
            $("token").value = token;
            $("login").requestSubmit();
            await pause();
            seen.push($("login").hidden ? "shown" : $("notice").textContent);
        }
        window.fetch = () => new Promise(() => {}); // the next answer would set the title
        return seen.join("|");"""
    quoted, reader, right = browser.result_of(script, "localhost", n.http_port).split("|")
    assert "without quotes" in quoted and "scope metrics" in reader and right == "shown"
