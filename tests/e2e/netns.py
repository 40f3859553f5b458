"""Hosts for nodes: network namespaces on a bridge, with cables that can be pulled, packets that get lost and connections that
are slow. The test runs in a namespace of its own with the bridge in it; all goes with the process that made it."""

import functools
import os
import shutil
import subprocess
import sys


from cluster import Member
from harness import ROOT, Node, http_get, wait_for
from privileges import has, skip
import namespaces

INSIDE = "OC_NETNS_INSIDE"  # set for a test that runs in its namespace
NETWORK = "10.77.0."  # in the namespaces only
GOSSIP = 7000
MARK = 7  # of what the proxy sends on
PROXY = 9999

TRIAL = f"""ip link set lo up && ip link add oc-try type bridge && ip link add oc-a type veth peer name oc-b && nft -f - <<END
table ip oc {{
chain in {{
type filter hook input priority 0;
numgen random mod 100 < 1 drop
}}
chain out {{
type nat hook output priority -100;
ip daddr {NETWORK}1 meta mark != {MARK} tcp dport 1-65535 redirect to :{PROXY}
}}
}}
END"""


@functools.lru_cache
def way():
    """(command in front of a program that is to have namespaces, why there is none)"""
    if not has("network"):
        return None, "network namespaces"
    command = ["unshare", "--net", "--mount", "--"]
    for program in ("unshare", "ip", "nft"):
        assert shutil.which(program), f"{program} is not installed"
    done = subprocess.run([*command, "sh", "-c", TRIAL], capture_output=True, text=True, timeout=60)
    if done.returncode != 0:
        first = (done.stderr.strip().splitlines() or [f"exit {done.returncode}"])[0]
        return None, f"unshare --net, ip or nft: {first}"
    return command, ""


def in_namespace(test):
    """The decorated test runs in a namespace of its own: in a pytest of its own, which says what failed."""
    if os.environ.get(INSIDE):
        return test

    def outside(request, tmp_path):
        before, why = way()
        if before is None:
            skip(why)
        env = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy") and not k.startswith("PYTEST_")}
        env[INSIDE] = "1"
        # It dies with whoever runs it, and its hosts and nodes with it.
        done = subprocess.run(["setpriv", "--pdeathsig", "KILL", *before, sys.executable, "-m", "pytest", "-q", "-x",
                               "-p", "no:cacheprovider", "-p", "no:xdist", f"--basetemp={tmp_path / 'inside'}",
                               "-o", "tmp_path_retention_policy=failed", f"{request.path}::{request.node.name}"],
                              cwd=ROOT, env=env, capture_output=True, text=True, timeout=900, stdin=subprocess.DEVNULL)
        print(done.stdout[-30000:], done.stderr[-3000:])
        assert done.returncode == 0 and "1 passed" in done.stdout
    outside.__name__, outside.__doc__ = test.__name__, test.__doc__
    outside.pytestmark = list(getattr(test, "pytestmark", []))
    return outside


def run(*command, text=None):
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=30, check=False)
    if done.returncode != 0:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


class Host:
    """Where one node runs, in a namespace: `address`, and `inside`, the command that runs its arguments there."""

    def __init__(self, number, bridge):
        self.number, self.address, self.link = number, f"{NETWORK}{number}", f"oc-v{number}"
        self.namespace = namespaces.Host()
        self.inside = self.namespace.inside
        self.proxy = None
        bridge.connect(self.link, self.namespace, "oc-eth", self.address)

    def run(self, *command, text=None):
        return run(*self.inside, *command, text=text)

    def cable(self, plugged):
        run("ip", "link", "set", self.link, "up" if plugged else "down")

    def rules(self, table, chain):
        self.run("nft", "-f", "-", text=f"table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n{chain}\n}}\n")

    def drop(self, *matches):
        """Packets that come in and that one of the matches (nftables) fits get lost; none: all is well again."""
        self.rules("oc_in", "chain in {\ntype filter hook input priority 0;\n" + "".join(f"{m} drop\n" for m in matches) + "}")

    def slow_to(self, others, delay_s):
        """What is sent to the other hosts and what they answer takes `delay_s` longer, each way; 0: all is well again, for new
        connections at once and for those that there are when they end."""
        if self.proxy is None:
            path = os.path.join(ROOT, "tests", "e2e", "delay_proxy.py")
            self.proxy = subprocess.Popen([*self.inside, "setpriv", "--pdeathsig", "KILL", sys.executable, path, str(PROXY),
                                           str(MARK), str(delay_s)], stdout=subprocess.PIPE, stdin=subprocess.DEVNULL)
            assert self.proxy.stdout.readline() == b"ready\n"
        to = "".join(f"ip daddr {o.address} meta mark != {MARK} tcp dport 1-65535 redirect to :{PROXY}\n"
                     for o in others if delay_s > 0)
        self.rules("oc_out", "chain out {\ntype nat hook output priority -100;\n" + to + "}")

    def close(self):
        if self.proxy is not None:
            self.proxy.kill()
            self.proxy.wait()
            self.proxy.stdout.close()
        self.namespace.close()


class Network:
    """Hosts by number, made when they are asked for."""

    def __init__(self):
        self.hosts = {}
        run("ip", "link", "set", "lo", "up")
        self.bridge = namespaces.Bridge("oc-bridge", f"{NETWORK}254")

    def __getitem__(self, number):
        if number not in self.hosts:
            self.hosts[number] = Host(number, self.bridge)
        return self.hosts[number]

    def close(self):
        for h in self.hosts.values():
            h.close()


class Inhabitant(Member):
    """A member of a cluster on a host. Seeds are the numbers of hosts."""

    def __init__(self, directory, node_id, place, seeds, *args):
        Node.__init__(self, directory, *args)
        self.node_id, self.gossip, self.own_args, self.seeds = node_id, GOSSIP, list(args), seeds
        self.move(place)

    def move(self, place):
        """To another host, from the next start on."""
        self.place, self.host, self.inside = place, place.address, place.inside
        self.args = ["-cluster-enabled", "-node-id", self.node_id, "-cluster-addr", f"{self.host}:{GOSSIP}", "-seeds",
                     ",".join(f"{NETWORK}{n}:{GOSSIP}" for n in self.seeds if n != place.number), "-join-timeout", "3s",
                     *self.own_args]

    def is_known_to(self, other):
        """`other` routes to where this node listens now."""
        return f"{self.host}:{self.grpc_port}" in [n.listen_address for n in other.topology().nodes]

    def answers(self):
        try:
            return http_get(self.url("/readyz"), timeout_s=2)[0] == 200
        except OSError:
            return False


def known_to_all(node, others, timeout_s=60):
    for o in others:
        wait_for(lambda o=o: node.is_known_to(o), timeout_s, f"{o.node_id} knows where {node.node_id} is")
