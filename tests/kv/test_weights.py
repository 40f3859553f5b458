"""Which keys an engine uses while its weights change."""

import pytest

from orbitkv._identity.weights import Checksums, UnseenEngine, Weights


class Engine:
    def __init__(self, complete=True, **options):
        self.values, self.complete = b"start", complete
        self.has_kv = self.asleep = False
        self.weights = Weights(self, **options)

    def checksums(self):
        return None if self.asleep else Checksums((self.values,), self.complete)

    def holds_kv(self):
        return self.has_kv

    def update(self, values, version=None):
        self.weights.begin_update()
        self.values = values
        self.weights.end_update()
        if version:
            self.weights.name(version)
        return self.suffix()

    def reset(self):
        self.has_kv = False
        self.weights.replaced()
        return self.suffix()

    def suffix(self):
        self.weights.verify()
        return self.weights.suffix


@pytest.fixture
def a():
    return Engine()


@pytest.fixture
def b():
    return Engine()


def test_a_reset_with_unchanged_weights_keeps_the_keys(a):
    assert (a.suffix(), a.reset(), a.weights.epoch) == (b"", b"", 0)
    named = a.update(b"new", "1")
    assert a.reset() == named


def test_a_version_is_shared_only_with_its_name_and_its_weights(a, b):
    first = a.update(b"new", "1")
    assert first == b.update(b"new", "1") != b""
    assert len({first, b.update(b"new", "2"), b.update(b"another run", "1")}) == 3


def test_ranks_with_their_own_experts_share_by_the_checksums_of_all(a, b):
    for engine, own in (a, b"first"), (b, b"second"):
        engine.values = own
        engine.weights.replaced()
        engine.weights.verify()
        engine.weights.name("1", [b"first", b"second"])
    assert a.suffix() == b.suffix()
    b.values = b"changed since"
    b.weights.name("1", [b"first", b"second"])
    assert a.suffix() != b.suffix()


def test_an_update_without_a_name_is_private(a, b):
    named = a.update(b"one", "1")
    suffixes = [a.update(b"two"), b.update(b"two"), a.update(b"three"), named, b""]
    assert len(set(suffixes)) == 5
    assert not a.weights.is_named
    a.weights.name("3")
    assert a.suffix() == b.update(b"three", "3")


def test_a_change_that_no_call_announced_is_found_at_the_reset(a):
    a.values = b"new"
    a.weights.touched()
    assert a.suffix() != b""


def test_nothing_is_shared_during_an_update_or_while_older_kv_remains(a, b):
    named, a.has_kv = b.update(b"new", "1"), True
    a.weights.begin_update()
    during = [a.suffix()]
    a.weights.touched()
    during.append(a.suffix())
    mixed = a.update(b"new", "1")
    assert len({b"", named, mixed, *during}) == 5
    a.has_kv = False  # Its requests have ended, and it has no prefix cache.
    assert a.suffix() == named


def test_kv_of_the_new_weights_does_not_delay_their_name(a, b):
    a.update(b"new")
    a.has_kv = True
    a.weights.name("1")
    assert a.suffix() == b.update(b"new", "1")


def test_a_name_waits_for_sleeping_weights_and_not_for_the_next_update(a, b):
    a.asleep = True
    a.update(b"new", "1")
    assert not a.weights.is_verified
    a.asleep = False
    assert a.suffix() == b.update(b"new", "1")
    a.asleep = True
    a.weights.name("2")
    a.asleep = False
    a.update(b"newer")
    assert not a.weights.is_named


def test_weights_that_return_after_a_deep_sleep_get_their_keys_back(a):
    a.values = b"discarded"
    assert a.reset() != b""
    assert a.update(b"start") == b""


def test_a_checksum_that_misses_weights_proves_nothing():
    a, b = Engine(complete=False), Engine(complete=False)
    a.weights.touched()
    assert a.suffix() == b""
    assert len({b"", a.reset(), a.reset(), a.update(b"new", "1"), b.update(b"new", "1")}) == 5
    unseen = Weights(UnseenEngine())
    unseen.replaced()
    unseen.verify()
    assert unseen.suffix != b""


def test_a_checksum_that_misses_weights_cannot_show_their_return():
    engine = Engine(complete=False)
    for values in (b"other", b"start"):
        engine.values = values
        engine.weights.touched()
        assert engine.suffix() != b""


def test_a_name_for_the_original_weights_changes_only_vllms_keys():
    vllm, sglang = Engine(), Engine(renames_original=False)
    for engine in (vllm, sglang):
        engine.weights.name("1")
    assert sglang.suffix() == b""
    assert sglang.update(b"start", "1") == vllm.suffix() != b""


def test_private_keys_are_new_each_time_and_last_until_a_version(b):
    engine, suffixes = Engine(renames_original=False), {b""}
    for _ in range(2):
        engine.weights.make_private()
        suffixes.add(engine.reset())
    assert len(suffixes) == 3
    engine.weights.name("1")
    assert engine.suffix() == b.update(b"start", "1")
