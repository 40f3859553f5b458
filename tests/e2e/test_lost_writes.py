"""A standalone node that has lost its last writes serves no value that those have replaced."""

import shutil
import uuid

import pytest
from harness import Node, wait_for
from privileges import require


def booted(node, tmp_path, boot_id):
    """From its next start on, the node sees this boot id."""
    require("user_mounts")
    (tmp_path / "boot").write_text(f"{boot_id}\n")
    script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
    node.inside = ("unshare", "-rm", "sh", "-c", script, str(tmp_path / "boot"))
    return node


@pytest.mark.parametrize(
    ("key", "args", "left"),
    [("old", (), []), ("new", (), ["old"]), ("old", ("-rejoin", "keep"), ["old"])],
    ids=["overwrite", "new-key", "keep"],
)
def test_a_power_loss_drops_values_only_after_an_overwrite(tmp_path, key, args, left):
    data = tmp_path / "data"
    n = Node(data, *args)
    try:
        with n.start().client() as c:
            c.put("old", b"synced")
        assert n.stop() == 0
        shutil.copytree(data / "seg", tmp_path / "synced")
        with n.start().client() as c:
            c.put(key, b"lost")
        n.kill()
        shutil.rmtree(data / "seg")
        (tmp_path / "synced").rename(data / "seg")
        with booted(n, tmp_path, uuid.uuid4()).start().client() as c:
            assert c.list_all() == left
        if not left:
            wait_for(lambda: "lost writes may have replaced them" in n.log(), 30, "the warning")
        assert n.metrics()["ocache_recovery_dropped_values"] == 1 - len(left)
        assert "without -cluster-enabled" not in n.log()
    finally:
        n.close()
