"""The page at /ui: its files, its data, what it says of a single node and of a ring, and who may see it.
test_ui_browser.py shows it with a real browser."""

import json
import os
import re
import signal
import subprocess
import urllib.request

import pytest

from cluster import Member, all_joined, all_see, free_ports, start_together
from harness import ROOT, http_get, wait_for
from resp import Conn
from ring import Ring

FILES = {"/ui": ("text/html; charset=utf-8", "page.html"), "/ui/page.css": ("text/css; charset=utf-8", "page.css"),
         "/ui/page.js": ("text/javascript; charset=utf-8", "page.js")}
DATA_BYTES = 512 << 10
HOSTILE = '<img/src=x/onerror=alert(1)><script>"\'&</script>'


def source(name):
    parts = {"page.css": ["server/ui/page.css"], "page.js": ["server/ui/common.js", "object/admin/ui/page.js"]}
    return b"".join(open(os.path.join(ROOT, "src", part), "rb").read() for part in parts.get(name, [f"object/admin/ui/{name}"]))


def data(node):
    status, headers, body = http_get(node.url("/ui/data"))
    assert status == 200 and headers["Content-Type"] == "application/json", (status, headers)
    assert len(body) <= DATA_BYTES
    return json.loads(body)


def ring_of(node, condition):
    """What it shows of the ring, once that is so: it may be a second old."""
    return wait_for(lambda: next((c for c in [data(node)["cluster"]] if condition(c)), None), 30, "the ring's picture")


@pytest.mark.parametrize("path", FILES)
@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
def test_the_files_are_those_of_the_tree(node, path, version, tmp_path):
    out = subprocess.run(["curl", "-sS", "-m", "20", version, "-D", tmp_path / "head", node.url(path)],
                         capture_output=True, timeout=30, check=True).stdout
    head = dict(re.findall(r"^([\w-]+): (.*?)\r$", (tmp_path / "head").read_bytes().decode().lower(), re.M))
    kind, name = FILES[path]
    assert out == source(name) and head["content-type"] == kind
    policy = dict(p.strip().partition(" ")[::2] for p in head["content-security-policy"].split(";"))
    assert policy["default-src"] == "'none'" and policy["script-src"] == policy["style-src"] == "'self'"
    assert policy["frame-ancestors"] == "'none'" and "unsafe" not in head["content-security-policy"]
    assert head["x-content-type-options"] == "nosniff" and head["cache-control"] == "no-store"


def test_the_page_asks_nobody_else_and_has_no_inline_code():
    page, style, script = (source(name).decode() for _, name in FILES.values())
    assert sum(map(len, (page, style, script))) < 64 << 10
    for text in (page, style, script.replace('"http://www.w3.org/2000/svg"', "")):
        assert not re.search(r"https?://|//[a-z]+\.|@import|url\(", text)
    assert not re.search(r"<style|style=|\son\w+=|<script>|<script(?![^>]*src=)", page)
    assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\b|new Function", script)
    assert 'src="ui/page.js"' in page and 'href="ui/page.css"' in page


def test_a_single_node_has_no_cluster_and_counts_its_traffic(new_node):
    n = new_node("-memory", "64MiB")
    d = data(n)
    assert d["cluster"] is None and d["node"]["id"] == "" and d["node"]["phase"] == "ready"
    assert d["node"]["memoryLimitBytes"] == 64 << 20
    with n.client() as c:
        for i in range(20):
            c.put(f"k{i}", b"v" * 1000)
            assert c.find(f"k{i}") and c.find(f"none{i}") is None

    def counted():
        h = data(n)["history"]
        assert {len(v) for v in h.values()} == {len(h["milliseconds"])} and all(v > 0 for v in h["milliseconds"])
        return {k: sum(v) for k, v in h.items() if k != "milliseconds"}
    want = {"calls": 60, "errors": 0, "hits": 20, "misses": 20, "uploaded": 20000, "downloaded": 20000, "forwarded": 0}
    wait_for(lambda: counted() == want, 30, want)
    assert data(n)["node"]["keys"] == 20 and data(n)["node"]["valueBytes"] == 20000


def test_redis_commands_are_calls_and_their_mistakes_are_no_failures(new_node):
    n = new_node("-listen-resp", "127.0.0.1:0")
    with Conn(n.resp_port) as c:
        c.pipeline([("SET", "k", "v"), ("GET", "k"), ("HSET", "k", "f", "v"), ("INCR", "k")])
    wait_for(lambda: [sum(data(n)["history"][name]) for name in ("calls", "errors")] == [4, 0], 30, "the sample")
    assert http_get(n.url("/ui/"))[2] == http_get(n.url("/ui"))[2]


@pytest.mark.cluster
def test_three_nodes_one_of_them_with_markup_for_a_name(tmp_path):
    gossip = free_ports(3)
    ids = ["node1", "node2", HOSTILE]
    nodes = [Member(tmp_path / f"n{i}", ids[i], gossip[i], [p for p in gossip if p != gossip[i]]) for i in range(3)]
    try:
        start_together(nodes)
        all_joined(nodes)
        # What it shows of the ring may be a second old.
        wait_for(lambda: all(int(data(n)["cluster"].get("epoch", "0"), 16) & ((1 << 53) - 1) == n.epoch()
                             for n in nodes) and len({n.epoch() for n in nodes}) == 1, 30, "one epoch")
        for n in nodes:
            d = data(n)
            assert d["node"]["id"] == n.node_id and not d["cluster"]["isolated"] and d["cluster"]["members"] == 3
            assert int(d["cluster"]["epoch"], 16) & ((1 << 53) - 1) == n.epoch()
            by_id = {m["id"]: m for m in d["cluster"]["nodes"]}
            assert set(by_id) == set(ids)
            for other in nodes:
                m = by_id[other.node_id]
                assert (m["state"], m["routed"], m["tokens"], m["self"]) == ("active", True, 512, other is n)
                assert m["address"] == f"127.0.0.1:{other.grpc_port}"
            assert sum(m["owned"] for m in by_id.values()) == 1 << 32
            # A member's gRPC port has the page, too: the links between the pages go there.
            assert http_get(n.url("/ui", n.grpc_port))[0] == 200
        with nodes[0].client() as c:
            for i in range(30):
                c.put(f"k{i}", b"v")
        wait_for(lambda: sum(data(nodes[0])["history"]["forwarded"]) > 0, 30, "what was forwarded")
        assert all(m["calls"] > 0 for m in data(nodes[0])["cluster"]["nodes"] if not m["self"])
        # The second node has had calls only from other nodes, and has made only its own.
        assert all(m["calls"] == 0 for m in data(nodes[1])["cluster"]["nodes"])
        assert nodes[1].metrics()["ocache_keys_total"] > 0
        assert nodes[1].metrics()['ocache_client_calls_total{result="ok"}'] == nodes[1].metrics()[
            'ocache_rpc_requests_total{method="GetTopology",status="success"}']
        body = http_get(nodes[0].url("/ui/data"))[2]
        assert json.dumps(HOSTILE).encode() in body  # a text; the page sets it as one
        nodes[1].stop()
        all_see([nodes[0], nodes[2]], active=2)
        left = ring_of(nodes[0], lambda c: [m["id"] for m in c["nodes"] if m["state"] == "stopped"] == ["node2"])
        assert sum(m["owned"] for m in left["nodes"]) == 1 << 32
    finally:
        for n in nodes:
            n.close()


@pytest.mark.cluster
def test_a_node_that_expects_others_and_sees_none_says_so(tmp_path):
    gossip = free_ports(2)
    n = Member(tmp_path / "n", "lonely", gossip[0], [gossip[1]])
    try:
        n.start(wait_ready=False)
        wait_for(lambda: data(n).get("cluster", {}).get("isolated"), 60, "isolation")
        ring_of(n, lambda c: [m["state"] for m in c["nodes"]] == ["joining"])
    finally:
        n.close()


@pytest.mark.cluster
def test_without_a_majority_no_node_is_active(tmp_path):
    gossip = free_ports(3)
    nodes = [Member(tmp_path / str(i), f"node{i}", gossip[i], gossip, "-listen-resp", "127.0.0.1:0") for i in range(3)]
    try:
        start_together(nodes)
        all_see(nodes, active=3)
        for n in nodes[1:]:
            n.signal(signal.SIGKILL)
        wait_for(lambda: data(nodes[0])["refusal"], 60, "the refusal")
        shown = data(nodes[0])["cluster"]["nodes"]
        assert [m["routed"] for m in shown] == [False] * 3 and shown[0]["state"] == "refusing"
        with Conn(nodes[0].resp_port) as c:
            assert "UNAVAILABLE" in c("GET", "k")
        wait_for(lambda: sum(data(nodes[0])["history"]["errors"]) == 1, 30, "the sample")
    finally:
        for n in nodes:
            n.close()


def owners(tokens):
    """{id: hashes owned}, and who owns most of each of the 360 parts: from the tokens alone."""
    slots = sorted((t, i) for i, ts in tokens.items() for t in ts)
    ranges = [(0, slots[0][0], slots[0][1])]
    ranges += [(a, b, i) for (a, _), (b, i) in zip(slots, slots[1:])]
    ranges.append((slots[-1][0], 1 << 32, slots[0][1]))
    owned, cells = {i: 0 for i in tokens}, [dict() for _ in range(360)]
    for begin, end, who in ranges:
        owned[who] += end - begin
        for c in range(begin * 360 >> 32, min(359, end * 360 >> 32) + 1):
            low, high = -(-(c << 32) // 360), -(-((c + 1) << 32) // 360)
            part = min(end, high) - max(begin, low)
            if part > 0:
                cells[c][who] = cells[c].get(who, 0) + part
    return owned, cells


@pytest.mark.cluster
def test_shares_and_parts_are_those_of_the_tokens(tmp_path):
    ring = Ring(tmp_path, count=2)
    try:
        ring.tokens["n1"] = ring.tokens["n1"][:9]
        ring.start()
        seen = data(ring.nodes[0])["cluster"]
        names = [m["id"] for m in seen["nodes"]]
        owned, cells = owners(ring.tokens)
        assert {m["id"]: m["owned"] for m in seen["nodes"]} == owned
        assert len(seen["cells"]) == 360
        for part, who in zip(cells, seen["cells"]):
            assert part[names[who]] == max(part.values())
        ring.states["n1"] = "LEAVING"
        epoch = ring.publish()
        seen = ring_of(ring.nodes[0], lambda c: int(c["epoch"], 16) == epoch)
        assert {(m["id"], m["state"], m["owned"]) for m in seen["nodes"]} == {("n0", "active", 1 << 32), ("n1", "leaving", 0)}
        assert seen["cells"] == [names.index("n0")] * 360
        ring.states["n0"] = "JOINING"
        epoch = ring.publish()
        seen = ring_of(ring.nodes[0], lambda c: int(c["epoch"], 16) == epoch)
        assert seen["cells"] == [-1] * 360 and {m["state"] for m in seen["nodes"]} == {"joining", "leaving"}
    finally:
        ring.close()


@pytest.mark.cluster
def test_a_thousand_members_with_the_longest_names_stay_within_the_bound(tmp_path):
    ring = Ring(tmp_path, count=1)
    try:
        ring.start()
        n = ring.nodes[0]
        with open(ring.path, "a") as f:
            for i in range(1000):
                f.write(f'{i:04}{chr(34) * 252} {chr(92) * 240}:1 ACTIVE {i * 4000037 + 5}\n')
        seen = n.log().count("ring ")
        n.signal(1)
        wait_for(lambda: n.log().count("ring ") > seen, what="the ring")
        c = ring_of(n, lambda c: c["members"] == 1001)  # and that it is whole
        assert 200 < len(c["nodes"]) < 1000 and len(c["cells"]) == 360
    finally:
        ring.close()


def test_with_tokens_the_page_is_open_and_its_data_is_not(new_node, tmp_path):
    """A browser cannot show a token before it has the page that asks for it."""
    (tmp_path / "tokens").write_text("secret-of-the-page\n")
    n = new_node("-auth-token-file", str(tmp_path / "tokens"))
    for path in FILES:
        assert http_get(n.url(path))[0] == 200
    for path in ("/ui/data", "/ui/data/", "/ui/page.css/", "/metrics"):
        assert http_get(n.url(path))[0] == 401, path
    request = urllib.request.Request(n.url("/ui/data"), headers={"Authorization": "Bearer secret-of-the-page"})
    with urllib.request.urlopen(request, timeout=30) as reply:
        assert reply.status == 200 and json.load(reply)["node"]["phase"] == "ready"
