"""The files of more large values than one slice unlinks all go, beside a writer."""

import pytest
from resp import PORT, Conn

KEYS = [f"large/{i}" for i in range(600)]
VALUE = bytes((256 << 10) + 1)


@pytest.mark.long
@pytest.mark.parametrize("how", ["DEL", "FLUSHDB", "prefix", "EXPIRE"])
def test_the_space_returns(new_node, how):
    node = new_node(*PORT)
    with Conn(node.ports["resp"]) as redis:
        assert {redis("SET", key, VALUE) for key in KEYS} == {"OK"}
        if how == "DEL":
            assert redis("DEL", *KEYS) == len(KEYS)
        elif how == "FLUSHDB":
            assert redis("FLUSHDB") == "OK"
        elif how == "prefix":
            assert node.http("DELETE", "/v1/objects?prefix=large/")[0] == 200
        else:
            assert {redis("EXPIRE", key, 1) for key in KEYS} == {1}

        def write_and_check():
            assert redis("SET", "small", "x") == "OK"
            return (
                node.metric("ocache_value_files") + node.metric("ocache_deletion_queue_bytes") == 0
            )

        node.wait_until(write_and_check, "the removal of the files", 120)
    assert node.disk_files()[1] == []
