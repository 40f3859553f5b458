"""Nodes of a cluster show each other the first token of their file, as it is after SIGHUP."""

import signal
import urllib.request

from cluster import Member, free_ports, stop_all, start_together
from harness import wait_for


def refused(node, token):
    request = urllib.request.Request(node.url("/metrics"), headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=30) as r:
        line = next(l for l in r.read().decode().splitlines() if l.startswith("ocache_auth_refused_total "))
    return float(line.split()[1])


def test_what_other_nodes_are_shown_is_reloaded(tmp_path):
    tokens = tmp_path / "tokens"
    tokens.write_text("first-token\n")
    tokens.chmod(0o600)
    ports = free_ports(2)
    nodes = [Member(tmp_path / f"n{i}", f"node{i}", ports[i], [ports[1 - i]], "-auth-token-file", str(tokens), "-tokens",
                    "16", "-workers", "2") for i in (0, 1)]

    def reload(text):
        tokens.write_text(text)
        for n in nodes:
            seen = n.log().count("reloaded certificates and tokens")
            n.signal(signal.SIGHUP)
            wait_for(lambda: n.log().count("reloaded certificates and tokens") > seen, 30, "the reload")

    def works(token):
        for n in nodes:
            with n.client() as c:
                for i in range(40):  # about half of them are the other node's
                    c.stub.PutObject(c.pb.PutRequest(key=f"k{i}", data=b"v"), timeout=30,
                                     metadata=[("authorization", f"Bearer {token}")])
    try:
        start_together(nodes)
        for n in nodes:
            wait_for(lambda n=n: n.readiness() == (200, {"status": "ready"}), 60, "a ring of two")
        works("first-token")
        reload("first-token\nnew-token\n")  # all must accept it before any shows it
        reload("new-token\nfirst-token\n")
        works("first-token")
        reload("new-token\n")  # whoever still showed the old one would be refused
        works("new-token")
        assert [refused(n, "new-token") for n in nodes] == [0, 0]
        stop_all(nodes)
    finally:
        for n in nodes:
            n.close()
