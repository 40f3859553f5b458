"""Data directories that the first release wrote keep opening with every value."""

import tarfile

import pytest
import released_data
from test_multi import Objects


def check(node, expected):
    with node.client() as c:
        assert c.list_all() == sorted(key for key, data in expected.items() if data is not None)
        for key, data in expected.items():
            assert c.find(key) == data, key
        for key in c.list_all("ttl/") + c.list_all("plain/"):
            assert (Objects(c).stat(key).expires_at_seconds > 0) == key.startswith("ttl/")
    assert node.metrics()["ocache_corrupt_records_total"] == 0


@pytest.mark.parametrize("checkpoint", [True, False])
@pytest.mark.parametrize("ending", ["clean", "killed"])
def test_every_value_is_found(new_node, tmp_path, ending, checkpoint):
    archive = released_data.FOLDER / f"{ending}.tar.xz"
    with tarfile.open(archive) as tar:
        for member in tar:
            path = tmp_path / member.name
            if member.isdir():
                path.mkdir()
            else:
                path.write_bytes(tar.extractfile(member).read())
    data = tmp_path / "data"
    assert (data / "checkpoint").exists()
    assert len(list(data.glob("seg/*.seg"))) > 3
    if not checkpoint:
        (data / "checkpoint").unlink()
    expected = released_data.expected()
    n = new_node(*released_data.ARGS, directory=data)
    check(n, expected)

    with n.client() as c:
        c.put("overwritten/0", b"new")
        c.delete("plain/0/7")
    n.kill()
    check(n.start(), expected | {"overwritten/0": b"new", "plain/0/7": None})
    assert n.stop() == 0
    assert (data / "FORMAT").read_text().strip() == "ocache objects 2"
