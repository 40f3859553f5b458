"""A reader whose first read succeeds while the source of the later blocks is held up."""

import contextlib

from kvpeers import NO_PROGRESS_LIMIT, PATIENT, wait_members
from kvssd import ssd


def reader_and_peer(kv, disk, faults):
    """The reader has the catalog and an SSD. Only a closed connection makes it give up the peer."""
    etcd, flags = kv.etcd(), (*PATIENT, NO_PROGRESS_LIMIT, "--transport=tcp", "--pooling=off")
    reader = kv.member(etcd, "b", ["b"], *flags, *ssd(disk), env=faults.env)
    peer = kv.member(etcd, "a", ["b"], *flags)
    wait_members(reader, peer)
    return reader, peer


@contextlib.contextmanager
def paused(process):
    process.pause()
    try:
        yield
    finally:
        process.resume()
