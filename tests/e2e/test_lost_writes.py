"""A standalone node that has lost its last writes serves no value that those have replaced."""

import shutil
import socket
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
def test_a_power_loss_drops_only_an_overwritten_value(tmp_path, key, args, left):
    data = tmp_path / "data"
    n = Node(data, *args)
    try:
        with n.start().client() as c:
            c.put("old", b"synced")
            c.put("other", b"synced")
        assert n.stop() == 0
        shutil.copytree(data / "seg", tmp_path / "synced")
        with n.start().client() as c:
            c.put(key, b"lost")
        n.kill()
        shutil.rmtree(data / "seg")
        (tmp_path / "synced").rename(data / "seg")
        with booted(n, tmp_path, uuid.uuid4()).start().client() as c:
            assert c.list_all() == [*left, "other"]
        if not left:
            wait_for(lambda: "lost writes may have replaced them" in n.log(), 30, "the warning")
        assert n.metrics()["ocache_recovery_dropped_values"] == 1 - len(left)
        assert "without -cluster-enabled" not in n.log()
    finally:
        n.close()


def test_a_kill_during_the_drain_and_a_reboot_cost_nothing(new_node, tmp_path):
    n, keys = new_node(), sorted(f"k{i}" for i in range(40))
    with n.client() as c, socket.create_connection((n.host, n.http_port), timeout=60) as late:
        for key in keys * 2:
            c.put(key, b"v")
        head = b"PUT /v1/objects/%s HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nla"
        with socket.create_connection((n.host, n.http_port), timeout=60) as unfinished:
            late.sendall(head % b"k0")
            unfinished.sendall(head % b"k1")
            wait_for(lambda: n.metrics()["ocache_streams_active"] >= 2, 60, "the uploads")
            clock = (tmp_path / "data/CLOCK").read_bytes()
            n.signal()
            wait_for(lambda: (tmp_path / "data/CLOCK").read_bytes() != clock, 60, "the sync")
            late.sendall(b"te")
            assert late.recv(4096).startswith(b"HTTP/1.1 204 ")
            n.kill()
    with booted(n, tmp_path, uuid.uuid4()).start().client() as c:
        assert c.list_all() == keys
        assert (c.get("k0"), c.get("k1")) == (b"late", b"v")


def test_a_node_without_a_boot_id_says_so(new_node, tmp_path):
    n = new_node()
    assert "boot id" not in n.log() and n.stop() == 0
    assert "cannot read the boot id" in booted(n, tmp_path, "").start().log()
