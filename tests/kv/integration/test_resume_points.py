"""A chain is kept with its newest window, and superseded windows go first."""

import pytest
from kvharness import hashes
from kvssd import wait_idle
from test_hints import BLOCK, POOL, SIZE

from orbitkv import Chain, InvalidArgumentError, Keys

WINDOW = 8


class Model:
    def __init__(self, manager):
        self.cache = manager.connect()
        self.full, self.window = (self.cache.namespace(name, BLOCK) for name in ("full", "window"))

    def save(self, keys):
        assert self.full.save(keys, bytes(len(keys) * BLOCK)) == len(keys)
        assert self.window.save(Chain.unlinked(keys[-WINDOW:]), bytes(WINDOW * BLOCK)) == WINDOW

    def report(self, keys):
        parts = [Keys(self.window, keys), Keys(self.full, keys)]
        with self.cache.start_resume_point(parts, [WINDOW, 0]) as operation:
            return operation.wait()

    def resumes(self, keys):
        return self.full.lookup(keys) == len(keys) and self.window.lookup(keys[-WINDOW:]) == WINDOW


def test_superseded_windows_go_first_unless_prompts_branch_there(kv):
    manager = kv.manager(SIZE)
    model, idle, talk = Model(manager), hashes(16, "idle"), hashes(40)
    system, other = talk[:16], talk[:16] + hashes(8, "other")
    for keys in idle, system, other, talk[:20], talk[:32]:
        model.save(keys)
    assert model.report(talk) == 0  # Its new window has not been saved.
    model.save(talk)
    assert model.report(talk) == 4 + WINDOW  # The window at 20 overlaps the one at the branch.

    count = POOL - int(manager.metric("orbitkv_cache_resident_blocks")) + 4
    assert model.full.save(hashes(count, "fill"), bytes(count * BLOCK)) == count
    assert all(map(model.resumes, (idle, system, other, talk)))
    assert not model.resumes(talk[:20])
    assert model.resumes(talk[:32])  # It is spared, and takes a 32nd of the pool.


def test_a_branch_does_not_cost_the_original_its_history(kv):
    model, history = Model(kv.manager(SIZE)), hashes(16)
    for seed in range(POOL // 16):
        model.save(hashes(16, seed))
    for keys in history, history + hashes(8, "task"):
        model.save(keys)
        model.report(keys)
    for seed in range(4):
        model.save(hashes(16, f"later {seed}"))
    assert model.resumes(history)


def test_superseded_windows_do_not_push_an_idle_prompt_off_the_ssd(kv, disk):
    manager = kv.manager(f"--ssd-cache-path={disk}", "--ssd-cache-capacity=4mb")
    model, idle, talk = Model(manager), hashes(16, "idle"), hashes(160)
    model.save(idle)
    for group in range(8):  # Their windows take 5 MiB in all.
        model.window = model.cache.namespace(f"window {group}", BLOCK)
        for end in range(WINDOW, len(talk) + 1, WINDOW):
            model.save(talk[:end])
        wait_idle(manager)
        assert model.report(talk) == len(talk) - WINDOW
    manager.post("/cache/memory/cleanup")
    assert Model(manager).resumes(idle) and model.resumes(talk)


def test_bad_reports_are_refused(manager):
    model = Model(manager)
    with pytest.raises(InvalidArgumentError, match="at most 256 parts"):
        model.report(hashes(10000))
    for needed in [], [-1]:
        with pytest.raises(InvalidArgumentError, match="needed"):
            model.cache.start_resume_point([Keys(model.full, hashes(1))], needed)
    with pytest.raises(InvalidArgumentError, match="usable_tokens"):
        model.cache.count_prompt(1, 2)
