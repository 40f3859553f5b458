"""The gossip's transports, labels, keys and TLS between real nodes."""

import signal

import pytest

from certs import Certificates
from cluster import Member, all_see, free_ports
from gossip_keys import key, write_keys
from harness import http_get, run, wait_for


@pytest.fixture
def members(tmp_path):
    """members(count, *options) -> nodes that know each other, started unless told otherwise."""
    made = []

    def make(count, *args, start=True, options=lambda i: []):
        ports = free_ports(count)
        for i, port in enumerate(ports):
            made.append(Member(tmp_path / f"n{i + 1}", f"node{i + 1}", port, [p for p in ports if p != port], *args,
                               *options(i)))
        if start:
            for m in made:
                m.start(wait_ready=False)
            for m in made:
                wait_for(m.ready, 60, f"{m.node_id} is ready")
        return made
    yield make
    for m in made:
        m.close()


def refused(node, reason):
    return node.metrics()[f'ocache_cluster_gossip_refused_total{{reason="{reason}"}}']


def check_values_cross(nodes):
    with nodes[0].client() as a, nodes[1].client() as b:
        for i in range(20):
            a.put(f"k{i}", b"%d" % i)
        for i in range(20):
            assert b.get(f"k{i}") == b"%d" % i


def test_udp_forms_a_ring(members):
    nodes = members(3, "-gossip-transport", "udp", "-gossip-label", "lab")
    all_see(nodes, active=3)
    check_values_cross(nodes)
    # The ring's entries, of 2.6 KB each, travel in datagrams: heartbeats arrive oftener than push/pulls could bring them.
    m = nodes[0].metrics()
    before = m["ocache_cluster_ring_updates_total"]
    exchanges = m['ocache_cluster_gossip_exchanges_total{direction="in"}'] + \
        m['ocache_cluster_gossip_exchanges_total{direction="out"}']
    wait_for(lambda: nodes[0].metrics()["ocache_cluster_ring_updates_total"] > before + 8, 30, "heartbeats")
    m = nodes[0].metrics()
    assert m['ocache_cluster_gossip_exchanges_total{direction="in"}'] + \
        m['ocache_cluster_gossip_exchanges_total{direction="out"}'] - exchanges < 8
    assert nodes[2].stop() == 0
    all_see(nodes[:2], active=2)


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_keys_are_changed_without_a_pause(members, tmp_path, transport):
    old, new = key(1), key(2, 32)
    files = [str(tmp_path / f"keys{i}") for i in range(3)]
    for f in files:
        write_keys(f, old)
    nodes = members(3, "-gossip-transport", transport, "-gossip-label", "lab",
                    options=lambda i: ["-gossip-keys", files[i]])
    all_see(nodes, active=3)

    def step(*keys):
        for n, f in zip(nodes, files):
            told = n.log().count("reloaded")
            write_keys(f, *keys)
            n.signal(signal.SIGHUP)
            wait_for(lambda: n.log().count("reloaded") > told, 30, "the reload")
    step(old, new)
    step(new, old)
    step(new)
    updates = [n.metrics()["ocache_cluster_ring_updates_total"] for n in nodes]
    for n, u in zip(nodes, updates):
        wait_for(lambda: n.metrics()["ocache_cluster_ring_updates_total"] > u + 4, 60, "heartbeats under the new key")
        assert n.sees(active=3)
        assert n.metrics()["ocache_cluster_deaths_total"] == 0

    # A file that is not usable leaves the keys as they are, and is reported.
    for bad in (lambda: write_keys(files[0], "x"), lambda: write_keys(files[0], new, mode=0o644)):
        told = nodes[0].log().count("cannot reload")
        bad()
        nodes[0].signal(signal.SIGHUP)
        wait_for(lambda: nodes[0].log().count("cannot reload") > told, 30, "the refusal")
    assert "chmod 600" in nodes[0].log()
    # One that comes with another key is kept out.
    write_keys(files[2], key(3))
    nodes[2].kill()
    before = refused(nodes[0], "key")
    nodes[2].start(wait_ready=False)
    wait_for(lambda: refused(nodes[0], "key") > before, 60, "the counter")
    wait_for(lambda: nodes[2].metrics()["ocache_cluster_gossip_members"], 60, "the gauge")
    assert nodes[2].metrics()["ocache_cluster_gossip_members"] == 1
    assert nodes[0].nodes()["total"] == 3 and nodes[0].metrics()["ocache_cluster_gossip_members"] >= 2


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_another_label_or_none_is_another_cluster(members, transport):
    labels = ["a", "b", ""]
    nodes = members(3, "-gossip-transport", transport, start=False, options=lambda i: ["-gossip-label", labels[i]])
    for n in nodes:
        n.start(wait_ready=False)
    for n in nodes:
        wait_for(lambda: refused(n, "label") > 0, 60, "the counter")
        wait_for(lambda: n.sees(joining=1), 60, "a ring of its own, in which it waits for its seeds")
        assert not n.ready()


@pytest.mark.parametrize("name", ["", "localhost"])
def test_mutual_tls(members, tmp_path, name):
    pki = Certificates(tmp_path).issue("node").issue("stranger", ca="other-ca")

    def tls(who, ca):
        return ["-gossip-tls", "-tls-cert", pki.path(f"{who}.pem"), "-tls-key", pki.path(f"{who}.key"),
                "-tls-client-ca", pki.path(ca)] + (["-gossip-tls-server-name", name] if name else [])

    nodes = members(3, start=False, options=lambda i: tls("stranger", "other-ca.pem") if i == 2 else tls("node", "ca.pem"))
    for n in nodes:
        n.start(wait_ready=False)
    # HTTP is under TLS with a certificate as well: what the nodes think is read from their logs.
    for n in nodes[:2]:
        other = "node1" if n is nodes[1] else "node2"
        wait_for(lambda: any('node found' in line and other in line for line in n.log().splitlines()), 60, "each other")
        assert "node3" not in n.log()
    assert "node found" not in nodes[2].log()
    for n in nodes:
        assert n.stop() == 0


def test_what_does_not_go_together_is_an_error(tmp_path):
    base = ["-check-config", "-cluster-enabled", "-node-id", "x"]
    for args, text in (
            (["-gossip-tls"], "needs -tls-cert, -tls-key and -tls-client-ca"),
            (["-gossip-tls", "-gossip-transport", "udp"], "needs -gossip-transport tcp"),
            (["-gossip-tls-server-name", "x"], "needs -gossip-tls"),
            (["-gossip-label", "x" * 256], "at most 255 bytes"),
            (["-gossip-transport", "carrier-pigeon"], "gossip-transport")):
        code, _, err = run(*base, *args)
        assert code == 2 and text in err, err
    assert run(*base, "-gossip-label", "x" * 255)[0] == 0
    path = write_keys(tmp_path / "keys", key(1), mode=0o644)
    code, _, err = run("-disk", str(tmp_path / "d"), "-listen-addr", "127.0.0.1:0", "-listen-http", "127.0.0.1:0",
                       "-cluster-enabled", "-node-id", "x", "-cluster-addr", "127.0.0.1:0", "-gossip-keys", path)
    assert code == 1 and "chmod 600" in err


def test_open_gossip_is_a_notice(members):
    [one] = members(1)
    assert "not encrypted" not in one.log()  # on loopback
    assert http_get(one.url("/health"))[0] == 200
