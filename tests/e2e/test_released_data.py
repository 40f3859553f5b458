"""Data directories that earlier releases wrote keep opening with every value, ETag and TTL."""

import json
import uuid

import pytest
import released_data
from harness import Node
from test_lost_writes import booted
from test_multi import Objects
from writes import Code, Writer, code_of


def check(node, expected, etags):
    assert released_data.etags(node) == etags
    with node.client() as c:
        assert c.list_all() == sorted(key for key, data in expected.items() if data is not None)
        for key, data in expected.items():
            assert c.find(key) == data, key
        for key in c.list_all("ttl/") + c.list_all("plain/"):
            assert (Objects(c).stat(key).expires_at_seconds > 0) == key.startswith("ttl/")
    assert node.metrics()["ocache_corrupt_records_total"] == 0


@pytest.mark.parametrize("checkpoint", [True, pytest.param(False, marks=pytest.mark.long)])
@pytest.mark.parametrize("ending", ["clean", "killed"])
@pytest.mark.parametrize("commit", released_data.FORMATS)
def test_every_value_is_found(tmp_path, commit, ending, checkpoint):
    data = released_data.unpack(commit, ending, tmp_path)
    # Format 1 does not record -sync always, so a crash and a reboot count as a power loss.
    same_boot = ending == "killed" and released_data.FORMATS[commit] == 1
    boot_id = released_data.boot_id(data) if same_boot else uuid.uuid4()
    n = booted(Node(data, *released_data.ARGS), tmp_path, boot_id)
    try:
        check_directory(n, data, commit, ending, checkpoint)
    finally:
        n.close()


def check_directory(n, data, commit, ending, checkpoint):
    version = released_data.FORMATS[commit]
    etags = json.loads((released_data.FOLDER / commit / f"{ending}.etags.json").read_text())
    assert (data / "FORMAT").read_text() == f"ocache objects {version}\n"
    assert (data / "checkpoint").exists()
    assert len(list(data.glob("seg/*.seg"))) > 3
    if not checkpoint:
        (data / "checkpoint").unlink()
    expected = released_data.expected(commit)
    check(n.start(), expected, etags)

    with n.client() as c:
        c.put("overwritten/0", b"new")
        c.delete("plain/0/7")
    expected |= {"overwritten/0": b"new", "plain/0/7": None}
    changed = released_data.etag(n, "overwritten/0")
    assert changed > etags["overwritten/0"]
    etags["overwritten/0"] = changed
    del etags["plain/0/7"]
    n.kill()
    for _ in ("after a kill", "from a new checkpoint"):
        check(n.start(), expected, etags)
        assert n.stop() == 0
    assert (data / "FORMAT").read_text() == f"ocache objects {max(version, 2)}\n"


def test_a_condition_takes_the_version_of_a_released_value(new_node, tmp_path):
    n = new_node(*released_data.ARGS, directory=released_data.unpack("1ee113f", "clean", tmp_path))
    values = {key: data for key, data in released_data.expected().items() if data is not None}
    with Writer(n) as w:
        for key in (
            min(values, key=lambda k: len(values[k])),
            max(values, key=lambda k: len(values[k])),
        ):
            old = w.stat(key).version
            assert code_of(w.put, key, b"", {"absent": True}) == Code.FAILED_PRECONDITION
            new = w.set_ttl(key, {"ttl_seconds": 9999}, {"version": old})
            assert w.get(key) == (values[key], new) and new > old
            assert code_of(w.delete, key, {"version": old}) == Code.FAILED_PRECONDITION
