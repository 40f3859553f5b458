"""A reader whose first read succeeds while the source of the later blocks is held up."""

import contextlib

from kvpeers import NO_PROGRESS_LIMIT, PATIENT, wait_members
from kvssd import ssd


def reader_and_peer(kv, disk, faults, catalog="b"):
    """The reader "b" has an SSD. Only a closed connection makes either give up the other."""
    etcd, flags = kv.etcd(), (*PATIENT, NO_PROGRESS_LIMIT, "--transport=tcp", "--pooling=off")
    reader = kv.member(etcd, "b", catalog, *flags, *ssd(disk), env=faults.env)
    peer = kv.member(etcd, "a", catalog, *flags)
    wait_members(reader, peer)
    return reader, peer


@contextlib.contextmanager
def paused(process):
    process.pause()
    try:
        yield
    finally:
        process.resume()
