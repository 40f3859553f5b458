"""Blocks that earlier releases stored on SSD and in the shared tier all hit, with their bytes."""

import pytest
from kvpeers import PATIENT, restored, wait_members
from kvreleased import ENDINGS, FORMATS, managers_of, unpack
from kvshared import Node, hits, shared
from released_blocks import chains

pytestmark = pytest.mark.parametrize("ending", ENDINGS)


def read_all(manager, host, commit):
    """Returns the number of blocks."""
    count = 0
    with manager.connect() as cache:
        for blocks, keys, data, _ in chains(cache, host, "portable" in FORMATS[commit]):
            assert restored(blocks, keys) == data
            count += len(keys)
    return count


@pytest.mark.parametrize("commit", FORMATS)
def test_a_standalone_manager(kv, commit, ending):
    data, objects = unpack(commit, "standalone", ending, kv.directory)
    assert bool(objects) == ("shared" in FORMATS[commit])
    flags = []
    if objects:
        node = Node(kv, "ocache").start()
        flags = shared(node)
        for key, value in objects.items():
            node.write(key, value)
        diskless = kv.manager(*flags)
        count = read_all(diskless, "a", commit)
        assert hits(diskless) == {"shared": count}
    manager = managers_of(kv, "standalone", data, *flags)["a"].start()
    count = read_all(manager, "a", commit)
    assert hits(manager) == {"ssd": count}


@pytest.mark.long
@pytest.mark.parametrize("commit", FORMATS)
def test_a_cluster(kv, commit, ending):
    """It has no shared tier here, which would hide the loss of an SSD's blocks."""
    data, _ = unpack(commit, "cluster", ending, kv.directory)
    managers = managers_of(kv, "cluster", data, *PATIENT)
    for manager in managers.values():
        manager.start(ready=False)
    wait_members(*managers.values())
    for manager in managers.values():
        manager.sync()
    count = sum(read_all(managers["a"], host, commit) for host in managers)
    assert set(hits(managers["a"])) == {"ssd", "remote"}
    assert sum(hits(managers["a"]).values()) == count
