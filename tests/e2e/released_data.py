"""The writes behind the directories in released/, whose README says how to record them."""

import json
import pathlib
import sys
import tarfile
import tempfile
import urllib.parse
import urllib.request
import uuid

import redis
from harness import Node, drop_stubs, wait_for

FOLDER = pathlib.Path(__file__).parent / "released"
FORMATS = {"1ee113f": 1, "82e14b4": 2, "e8d8fe0": 3, "d0ba52f7": 3, "abdd5f60": 3, "d9f7bfe3": 3}
PRECISE = "ttl/milliseconds"  # makes a directory one of format 3
ARGS = ("-segment-size", "1MiB", "-max-disk-usage", "256MiB", "-sync", "always")
LONG_TTL_S = 2_000_000_000
SIZES = (0, 1, 100, 5000, 60_000, 262_144, 262_145, 700_000)


def value(key, life, size):
    """Compresses well, but differs for every key and life, and in every 4 KiB."""
    lines = (f"{key} {life} {at}".encode().ljust(4096, b".") for at in range(size // 4096 + 1))
    return b"".join(lines)[:size]


def writes(life):
    """Yields (key, value or None to delete, TTL) for one of the two runs of the node."""
    for i, size in enumerate(SIZES):
        for kind, ttl in (("plain", 0), ("ttl", LONG_TTL_S), ("expired", 1), ("deleted", 0)):
            key = f"{kind}/{life}/{i}"
            yield key, value(key, life, size), ttl
        yield f"deleted/{life}/{i}", None, 0
        # Small values replace large ones, and the reverse.
        yield (
            f"overwritten/{i}",
            value(f"overwritten/{i}", life, SIZES[-1 - i] if life else size),
            0,
        )
        yield f"deleted-later/{i}", None if life else value("deleted-later", life, size), 0
        yield f"put-again/{i}", value(f"put-again/{i}", life, size), 0
        if life == 0:
            yield f"put-again/{i}", None, 0
    for i in range(150):  # mostly garbage, so that compaction moves the rest
        key = f"sparse/{life}/{i}"
        yield key, value(key, life, 20_000), 0
        if i % 10:
            yield key, None, 0


def expected(commit=None):
    """Returns {key: value, or None if it must be missing}."""
    values = {key: None if ttl == 1 else data for n in (0, 1) for key, data, ttl in writes(n)}
    return values | ({PRECISE: b"value"} if FORMATS.get(commit) == 3 else {})


def write(client, life):
    for key, data, ttl in writes(life):
        if data is None:
            client.delete(key)
        else:
            client.put(key, data, ttl)


def make(commit, ending):
    resp = ("-listen-resp", "127.0.0.1:0") if FORMATS[commit] == 3 else ()
    with tempfile.TemporaryDirectory() as directory:
        node = Node(directory, *ARGS, *resp)
        try:
            for life in (0, 1):
                with node.start().client() as c:
                    write(c, life)
                if resp:
                    with redis.Redis(node.host, node.resp_port) as r:
                        r.set(PRECISE, "value", pxat=2 * LONG_TTL_S * 1000 + 123)
                wait_for(lambda: settled(node), 120, "expiry and a compaction")
                if life == 1 and ending == "killed":
                    node.kill()
                else:
                    assert node.stop() == 0
        finally:
            node.close()
        with tarfile.open(FOLDER / commit / f"{ending}.tar.xz", "w:xz") as archive:
            archive.add(directory, "data")


def settled(node):
    """Once expired keys are removed, they stay expired even where the clock is earlier."""
    m = node.metrics()
    expired = m['ocache_cleaner_keys_deleted_total{reason="expired"}']
    return expired >= len(SIZES) and m["ocache_moved_segments"] > 0


def unpack(commit, ending, directory):
    """Returns the data directory."""
    with tarfile.open(FOLDER / commit / f"{ending}.tar.xz") as tar:
        for member in tar:
            path = directory / member.name
            if member.isdir():
                path.mkdir()
            else:
                path.write_bytes(tar.extractfile(member).read())
    return directory / "data"


def boot_id(data):
    """Of the kernel under which the last segment was written."""
    last = max(path for path in data.glob("seg/*.seg") if path.stat().st_size > 0)
    return uuid.UUID(bytes=last.read_bytes()[24:40])


def etag(node, key):
    raw = {"Accept": "application/octet-stream"}
    url = node.url("/v1/cache/" + urllib.parse.quote(key, safe=""))
    request = urllib.request.Request(url, headers=raw, method="HEAD")
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.headers["ETag"].strip('"')


def etags(node):
    with node.client() as c:
        return {key: etag(node, key) for key in c.list_all()}


def record_etags(commit, ending):
    with tempfile.TemporaryDirectory() as directory:
        node = Node(unpack(commit, ending, pathlib.Path(directory)), *ARGS)
        try:
            text = json.dumps(etags(node.start()), indent=0)
        finally:
            node.close()
    (FOLDER / commit / f"{ending}.etags.json").write_text(text + "\n")


if __name__ == "__main__":
    (FOLDER / sys.argv[1]).mkdir()
    for name in ("clean", "killed"):
        make(sys.argv[1], name)
        record_etags(sys.argv[1], name)
    drop_stubs()
