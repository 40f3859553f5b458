"""A manager through 50 turnovers of its SSD, with conversations and engines that come and go."""

from kvssd import ssd, tiers, wait_idle
from levels import MIB, TURNOVERS, Levels

import orbitkv

SSD_BYTES = 256 * MIB
TURN_BYTES, TURNS_MAX = MIB, 8


class Conversation:
    def __init__(self, rng):
        self.rng, self.keys, self.turns_left = rng, [], rng.randint(2, TURNS_MAX)

    def extend(self, blocks):
        if self.rng.random() < 0.1:  # An edited message.
            del self.keys[self.rng.randint(0, len(self.keys)) :]
        self.keys += [self.rng.randbytes(32) for _ in range(blocks)]
        self.turns_left -= 1


def test_a_manager_with_an_ssd(site, rng):
    disks = [site.directory / f"ssd{i}" for i in range(rng.choice([1, 2]))]
    flags = [
        f"--pool-size={rng.choice([32, 64])}mb",
        f"--ssd-backend={rng.choice(['auto', 'threads'])}",
        *ssd(*disks, capacity=SSD_BYTES),
    ]
    # One layer's piece of 16 tokens, and whole blocks of two small models.
    block_bytes, open_count = rng.choice([65536, 196608, 368640]), rng.randint(30, 60)
    print(*flags, f"{block_bytes=} {open_count=}")
    manager = site.member(site.etcd(), "a", "a", *flags)
    noise = memoryview(rng.randbytes(16 * MIB + block_bytes))

    def contents(keys):
        return b"".join(noise[int.from_bytes(key[:3], "big") :][:block_bytes] for key in keys)

    def take_turn(blocks):
        """Returns the hits, and the blocks of earlier turns."""
        conversation = conversations.pop(rng.randrange(open_count))
        new = rng.randint(1, 2 * TURN_BYTES // block_bytes)
        conversation.extend(new)
        keys = conversation.keys
        out = bytearray(len(keys) * block_bytes)
        hits = blocks.restore(keys, out)
        assert out.startswith(contents(keys[:hits]))
        chain = orbitkv.Chain(keys[hits:], keys[hits - 1] if hits else b"")
        assert blocks.save(chain, contents(keys[hits:])) == len(keys) - hits
        conversations.append(conversation if conversation.turns_left else Conversation(rng))
        return hits, len(keys) - new

    conversations, levels = [Conversation(rng) for _ in range(open_count)], Levels([manager], disks)
    for turnover in range(1, TURNOVERS + 1):
        turns = []
        with manager.connect() as cache, cache.namespace("model", block_bytes) as blocks:
            while manager.metric("orbitkv_ssd_write_bytes_total") < turnover * SSD_BYTES:
                assert len(turns) < 10 * SSD_BYTES / TURN_BYTES, "the SSD takes no more blocks"
                turns += [take_turn(blocks) for _ in range(4)]
                wait_idle(manager)  # So that the hits do not depend on the disk's speed.
        levels.sample(sum(hits for hits, _ in turns) / sum(earlier for _, earlier in turns))
        assert manager.metric("orbitkv_ssd_used_bytes") <= SSD_BYTES
    levels.check()
    served = tiers(manager)
    assert served["ram"] > 0 and served["ssd"] > 0
    assert manager.metric("orbitkv_ssd_write_failures_total") == 0
