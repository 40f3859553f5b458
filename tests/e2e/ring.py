"""Several nodes with one fixed ring: tests/cluster/ring_node, each on a data directory of its own."""

import os
import random
import signal

from harness import Node, binary, wait_for

TOKENS = 64


def fnv1a32(key):
    h = 2166136261
    for b in key:
        h = ((h ^ b) * 16777619) & 0xFFFFFFFF
    return h


class RingNode(Node):
    def __init__(self, directory, node_id, ring_path, workers=2, env=None):
        super().__init__(directory, env=env)
        self.id, self.ring_path, self.workers = node_id, ring_path, workers

    def command(self):
        program = os.path.join(os.path.dirname(os.path.dirname(os.path.dirname(binary()))),
                               "tests", "cluster", "ring_node")
        return [program, self.id, self.directory, self.ports_path, self.ring_path, str(self.workers)]


class Ring:
    """Node ids are n0, n1, …; tokens are drawn from a seed."""

    def __init__(self, directory, count=3, workers=2, env=None):
        self.path = os.path.join(str(directory), "ring")
        rng = random.Random(7)
        self.tokens = {f"n{i}": sorted(rng.sample(range(1 << 32), TOKENS)) for i in range(count)}
        self.states = {f"n{i}": "ACTIVE" for i in range(count)}
        self.nodes = [RingNode(os.path.join(str(directory), f"n{i}"), f"n{i}", self.path, workers, env)
                      for i in range(count)]

    def start(self):
        for n in self.nodes:
            n.start()
        self.publish()
        return self

    def publish(self, nodes=None):
        """Write the ring and make the nodes read it; returns the epoch."""
        with open(self.path, "w") as f:
            for n in self.nodes:
                tokens = " ".join(map(str, self.tokens[n.id]))
                f.write(f"{n.id} 127.0.0.1:{n.grpc_port} {self.states[n.id]} {tokens}\n")
        for n in nodes or self.nodes:
            seen = n.log().count("ring ")
            n.signal(signal.SIGHUP)
            wait_for(lambda: n.log().count("ring ") > seen, what="the ring")
        return int(self.nodes[0].log().split()[-1])

    def owner(self, key):
        """The node whose token is the first above the key's hash."""
        h = fnv1a32(key.encode() if isinstance(key, str) else key)
        slots = sorted((t, i) for i, t in self.tokens.items() if self.states[i] == "ACTIVE" for t in t)
        owner = next((i for t, i in slots if t > h), slots[0][1])
        return next(n for n in self.nodes if n.id == owner)

    def key_of(self, node, prefix="key"):
        """A key that this node owns."""
        i = 0
        while True:
            key = f"{prefix}/{i}"
            if self.owner(key) is node:
                return key
            i += 1

    def close(self):
        for n in self.nodes:
            n.close()
