"""A node and a cluster through 50 turnovers of puts, overwrites, deletes and TTLs."""

import math

from kvshared import Node, object_cluster
from levels import MIB, TURNOVERS, Levels
from resp import PORT, Conn

DISK_BYTES = 128 * MIB
BATCH = 64
VALUE_BYTES_MAX = MIB


def draw_flags(rng):
    flags = [
        *("-max-disk-usage", DISK_BYTES, *PORT),
        *("-eviction-policy", rng.choice(["lru", "fifo", "s3fifo"])),
        *("-sync", rng.choice(["none", "interval", "always"])),
        *("-memory", rng.choice(["0", "32MiB", "48MiB"])),
        *("-workers", rng.choice([1, 2, 4])),
    ]
    print(*flags)
    return flags


class Traffic:
    """One client of a cache that holds a third of its keys. A miss is followed by a put."""

    def __init__(self, rng, capacity_bytes):
        self.rng, self.noise = rng, rng.randbytes(2 * VALUE_BYTES_MAX)
        self.usual_bytes = int(2 ** rng.uniform(12, 16))
        self.updates, self.deletes, self.ttls = (rng.uniform(0, most) for most in (0.3, 0.1, 0.1))
        print(f"{self.usual_bytes=} {self.updates=:.2f} {self.deletes=:.2f} {self.ttls=:.2f}")
        mean_bytes = sum(self.draw_size() for _ in range(10000)) / 10000
        self.key_count = int(3 * capacity_bytes / mean_bytes)
        self.newest = {}  # For each key that was put and not deleted: its part of the noise.
        self.missed = []
        self.first_key = 0
        self.put_bytes = self.hits = self.gets = 0

    def draw_size(self):
        if self.rng.random() < 0.8:
            return self.usual_bytes
        return int(2 ** self.rng.uniform(0, math.log2(VALUE_BYTES_MAX))) - 1

    def put(self, key):
        start, size = self.rng.randrange(VALUE_BYTES_MAX), self.draw_size()
        self.newest[key] = slice(start, start + size)
        self.put_bytes += size
        ttl = ("PX", self.rng.choice([1, 100, 10**7])) if self.rng.random() < self.ttls else ()
        return ("SET", key, self.noise[self.newest[key]], *ttl), None

    def draw(self):
        """A command, and for a get the only value that it may return."""
        if self.missed:
            return self.put(self.missed.pop())
        self.first_key += 0.01  # Today's popular keys are forgotten tomorrow.
        key = f"key/{int(self.first_key + self.key_count * self.rng.random() ** 3)}"
        kind = self.rng.random()
        if kind < self.updates:
            return self.put(key)
        if kind < self.updates + self.deletes:
            self.newest.pop(key, None)
            return ("DEL", key), None
        return ("GET", key), self.newest.get(key)

    def run(self, conn, batch):
        replies = conn.pipeline([command for command, _ in batch])
        for (command, part), reply in zip(batch, replies, strict=True):
            if command[0] != "GET":
                assert reply in ("OK", 0, 1), command[:2]
                continue
            self.gets += 1
            if reply is None:
                self.missed.append(command[1])
            else:
                assert part is not None, f"{command[1]} is deleted, but gave {reply[:100]}"
                assert reply == self.noise[part], command[1]
                self.hits += 1


def soak(site, rng, nodes, capacity_bytes):
    conns = [site.enter_context(Conn(node.ports["resp"])) for node in nodes]
    traffic = Traffic(rng, capacity_bytes)
    levels = Levels(nodes, [node.disk for node in nodes])
    for _ in range(TURNOVERS):
        traffic.put_bytes = traffic.hits = traffic.gets = 0
        while traffic.put_bytes < capacity_bytes:
            traffic.run(rng.choice(conns), [traffic.draw() for _ in range(BATCH)])
        levels.sample(traffic.hits / traffic.gets)
        for node in nodes:
            assert node.metric("ocache_disk_usage_ratio") <= 1
    levels.check()
    for node in nodes:
        assert node.metric('ocache_cleaner_keys_deleted_total{reason="disk_limit"}') > 0
        assert node.metric("ocache_corrupt_records_total") == 0
        assert node.metric("ocache_log_write_failures_total") == 0
        assert node.metric("ocache_unexpected_total") == 0
    return traffic


def test_a_node(site, rng):
    node = Node(site, "node", *draw_flags(rng)).start()
    traffic = soak(site, rng, [node], DISK_BYTES)
    node.kill()
    traffic.hits = 0
    with Conn(node.start().ports["resp"]) as conn:
        for number in range(int(traffic.first_key) + traffic.key_count):
            key = f"key/{number}"
            traffic.run(conn, [(("GET", key), traffic.newest.get(key))])
    assert traffic.hits > traffic.key_count / 6, "the disk is at least half full after a crash"


def test_a_cluster_at_factor_two(site, rng):
    soak(site, rng, object_cluster(site, 3, 2, *draw_flags(rng)), 3 * DISK_BYTES // 2)
