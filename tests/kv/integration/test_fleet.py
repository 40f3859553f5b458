"""Conversations that move between hosts, retained turns, and handoffs beyond one manager's limit.

tests/sim/kv/fleet.c has the same rules with random routes and sizes.
"""

import pytest
import test_pooling as pooling
from kvharness import hashes, payload, wait_for
from kvssd import ssd, wait_idle
from test_pooling import BLOCK, CHAIN, FULL, LENGTH, missing, restores, settle

from orbitkv import Chain, Error, HandoffStep, Keys

TURN, WINDOW = 4, 4  # blocks
WRITTEN, PINNED = "orbitkv_ssd_write_bytes_total", "orbitkv_pool_retained_bytes"


def start(kv, count, *flags):
    each = ([*ssd(kv.directory / f"ssd{i}"), pooling.AWAIT_MOVES, *flags] for i in range(count))
    return pooling.start(kv, *each)


def talk(name, route, managers):
    """Each manager of the route serves one turn."""
    for turn, manager in enumerate(route):
        assert turn == 0 or restores(manager, name, turn * TURN)
        length = (turn + 1) * TURN
        assert manager.blocks.save(hashes(length, name), payload(length * BLOCK, name)) == length
        settle(*managers)


@pytest.mark.parametrize(("policy", "turns_written"), [("all", 6), ("reuse", 5)])
def test_a_moving_conversation_is_written_once_and_outlasts_a_restart(kv, policy, turns_written):
    managers = start(kv, 3, f"--ssd-write-policy={policy}")
    talk("chat", 2 * managers, managers)
    wait_idle(*managers)
    assert sum(manager.metric(WRITTEN) for manager in managers) == turns_written * TURN * BLOCK
    for manager in managers:
        assert manager.stop() == 0
    pooling.connect(*(manager.start() for manager in managers))
    settle(*managers)
    assert restores(managers[1], "chat", turns_written * TURN)


def hand_off(source, seeds, managers, ttl_s=600):
    cache = source.connect()
    blocks = cache.namespace("model", BLOCK)
    for seed in seeds:
        keys = [Keys(blocks, hashes(LENGTH, seed))]
        cache.start_handoff(HandoffStep.SAVING, str(seed), keys, ttl_s).wait()
        pooling.fill(source, [seed])
        cache.start_handoff(HandoffStep.SAVED, str(seed), seconds=ttl_s).wait()
        settle(*managers)


def test_a_peer_pins_displaced_handoffs_up_to_its_own_limit_until_they_are_read(kv):
    a, b = managers = pooling.start(kv, [pooling.AWAIT_MOVES], [])
    limit = FULL * 3 // 4
    hand_off(a, range(2 * limit + 1), managers)
    assert a.metric(PINNED) == b.metric(PINNED) == limit * CHAIN
    for manager in managers:
        pooling.fill(manager, [f"{manager.node_id}{n}" for n in range(2 * FULL)])
    settle(*managers)
    pinned = [*range(limit), *range(limit + 1, 2 * limit + 1)]
    assert missing(b, pinned) == []
    reader = b.connect()
    assert missing(b, [limit]) == [limit]  # No manager could pin it, so its reader must not wait.
    lost = [Keys(reader.namespace("model", BLOCK), hashes(LENGTH, limit))]
    assert reader.start_handoff(HandoffStep.AWAIT, f"a/{limit}", lost, 3600).wait() == 0
    for seed in pinned:
        assert restores(b, seed)
        reader.start_handoff(HandoffStep.END, f"a/{seed}").wait()
    wait_for(lambda: a.metric(PINNED) + b.metric(PINNED) == 0, "the end of the handoffs")


def test_a_stop_sends_handoffs_and_retained_prefixes_before_newer_chains(kv):
    a, b = managers = pooling.start(kv, ssd(kv.directory / "ssd"), [f"--pool-size={8 * CHAIN}"])
    hand_off(a, [0], managers)
    pooling.fill(a, [1])
    assert a.blocks.retain("agent", hashes(LENGTH, 1), ttl=600) == LENGTH
    for seed in range(2, 40):
        pooling.fill(a, [seed])
        a.wait_metric(WRITTEN, (seed + 1) * CHAIN)
    assert a.stop() == 0
    assert missing(b, range(40)) == list(range(2, 34))
    assert b.metric(PINNED) == CHAIN and restores(b, 0) and restores(b, 1)


class Agent:
    def __init__(self, manager):
        self.manager, self.cache = manager, manager.connect()
        self.full, self.window = (self.cache.namespace(name, 256) for name in ("full", "window"))

    def retain(self, name, keys):
        self.full.save(keys, bytes(256 * len(keys)))
        self.window.save(Chain.unlinked(keys[-WINDOW:]), bytes(256 * WINDOW))
        parts = [Keys(self.window, keys[-WINDOW:]), Keys(self.full, keys, True)]
        self.cache.start_retain(name, [Keys(self.full, keys[-1:]), *parts], turn=True).wait()

    def pinned_blocks(self):
        return self.manager.metric(PINNED) // 256


@pytest.mark.parametrize("step", [2, 700, 9000])  # Windows overlap; several slices; and requests.
def test_a_turn_replaces_only_the_windows_of_the_turns_that_it_continues(manager, step):
    agent, keys = Agent(manager), hashes(16 + 3 * step)
    agent.retain("other name", keys[:8])
    agent.retain("chat", keys[:8] + hashes(8, "other prompt"))
    agent.retain("chat", keys[:16])
    agent.window.retain("chat", keys[12:13])
    for turn in 1, 2, 3:
        agent.retain("chat", keys[: 16 + turn * step])
    assert agent.pinned_blocks() == len(keys) + 8 + 3 * WINDOW + 1
    agent.cache.release("chat")
    manager.wait_metric(PINNED, 256 * (8 + WINDOW))


@pytest.mark.parametrize("limit", [32, 700, 9000])  # One slice; several; and several requests.
def test_a_refused_turn_leaves_the_last_one_retained(kv, limit):
    agent = Agent(kv.manager(f"--retain-limit={limit // 4}kb"))
    agent.retain("chat", hashes(16))
    with pytest.raises(Error, match="retain-limit"):
        agent.retain("chat", hashes(limit))
    agent.full.retain("chat", hashes(1))
    assert agent.pinned_blocks() == 16 + WINDOW
