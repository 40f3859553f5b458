"""Disks that are full, not writable, foreign or in use; files that vanish or rot; restarts after all of it."""

import os
import shutil
import subprocess
import sys

import grpc
import pytest

from harness import CHUNK, binary, error_of, http_get, pattern, run, tmpfs, wait_for

KIB, MIB = 1 << 10, 1 << 20
Code = grpc.StatusCode


@pytest.fixture
def volume(tmp_path):
    """A tmpfs of 96 MiB."""
    with tmpfs(tmp_path, "size=96m") as path:
        yield path


@pytest.fixture
def small_volume(tmp_path):
    """A tmpfs of 24 MiB."""
    with tmpfs(tmp_path, "size=24m") as path:
        yield path


@pytest.mark.parametrize("cap, policy, sizes", [pytest.param("0", "lru", [20 * KIB], marks=pytest.mark.long), ("0", "lru", [2 * MIB])] + [
    pytest.param(cap, policy, [20 * KIB, 200 * KIB, 2 * MIB], marks=[pytest.mark.long] * (policy != "lru" and cap != "24MiB"))
    for cap in ("12MiB", "24MiB", "48MiB") for policy in ("lru", "fifo", "s3fifo")])
def test_E9_full_volume(new_node, small_volume, cap, policy, sizes):
    """A volume that others fill, with a cap below, at and above its size, and none: values are evicted or puts fail with a clear
    status, reads go on, no byte is wrong, and space that comes back is used."""
    ballast = small_volume / "ballast"
    n = new_node("-memory", "0", "-max-disk-usage", cap, "-eviction-policy", policy, directory=small_volume / "data", start=False)
    n.start()

    def put(key, i):
        value = pattern(sizes[i % len(sizes)], i)
        # 2 MiB are more than an eighth of this cache, so such an upload needs its length.
        c.put_stream(key, [value[at:at + CHUNK] for at in range(0, len(value), CHUNK)],
                     metadata=[("x-value-bytes", str(len(value)))] if len(value) > MIB else None)

    def readable():
        """The keys that have their values; the others are misses."""
        found = {key: c.find(key) for key in stored}
        assert all(value is None or value == pattern(sizes[stored[key] % len(sizes)], stored[key])
                   for key, value in found.items())
        return {key for key, value in found.items() if value is not None}

    with open(ballast, "wb") as f:
        f.write(bytes(10 * MIB))
    stored = {}
    volume = os.statvfs(small_volume)
    with n.client() as c:
        for i in range(2 * volume.f_blocks * volume.f_frsize * len(sizes) // sum(sizes)):
            try:
                put(f"full/{i:06}", i)
                stored[f"full/{i:06}"] = i
            except grpc.RpcError as e:
                assert (e.code(), e.details()) == (Code.RESOURCE_EXHAUSTED, "storage capacity exceeded")
        assert max(stored) in readable()
        assert http_get(n.url("/ready"))[0] == 200
        ballast.unlink()

        def put_again():
            try:
                put("again", 7)
                stored["again"] = 7
                return True
            except grpc.RpcError as e:
                assert e.code() == Code.RESOURCE_EXHAUSTED
                return False
        wait_for(put_again, 60, "a put to succeed again")
        assert "again" in readable()
    n.kill()
    n.start()
    with n.client() as c:
        assert "again" in readable()


def test_E9_restart_on_a_full_volume(new_node, volume):
    """A start on a volume without a free byte evicts the oldest, which takes no write, until there is room for new values."""
    n = new_node("-memory", "0", directory=volume / "data", start=False)
    n.start()
    size = 60 * KIB
    with n.client() as c:
        for i in range(1000):
            c.put(f"full/{i:06}", pattern(size, i))
    n.kill()
    with open(volume / "ballast", "wb", buffering=0) as f:
        try:
            while True:
                f.write(bytes(64 * KIB))
        except OSError:
            pass
    n.start()
    with n.client() as c:
        c.put("new", pattern(MIB))
        found = [c.find(f"full/{i:06}") for i in range(1000)]
        assert all(value in (None, pattern(size, i)) for i, value in enumerate(found))
        assert found[-1] is not None and found.count(None) < 600
        assert c.find("new") == pattern(MIB)
    assert (volume / "ballast").stat().st_size > 24 * MIB
    assert n.stop() == 0


def test_E9_full_while_nothing_can_be_synced(new_node):
    """No space comes back then: a put is refused soon and does not wait for its deadline."""
    n = new_node("-memory", "0", "-max-disk-usage", "16MiB")
    with n.client() as c:
        for key in ("one", "two"):
            c.put(key, pattern(600000, 1))
        shutil.rmtree(os.path.join(n.directory, "val"))  # their directories cannot be synced any more
        for i in range(100):
            try:
                c.put(f"small/{i}", pattern(200 * KIB, i), timeout=50)
            except grpc.RpcError as e:
                assert (e.code(), e.details()) == (Code.RESOURCE_EXHAUSTED, "storage capacity exceeded")
                break
        else:
            pytest.fail("more than the cap was stored")
        assert c.get("small/0") == pattern(200 * KIB, 0)


def start_fails(directory, *args):
    code, _, err = run("-disk", str(directory), "-listen-addr", "127.0.0.1:0", "-listen-http",
                       "127.0.0.1:0", *args)
    assert code == 1, err
    lines = [line for line in err.splitlines() if "ERROR" in line]
    assert len(lines) == 1, err
    return lines[0]


def test_foreign_directory_is_refused_and_untouched(tmp_path):
    (tmp_path / "precious").write_bytes(b"data")
    (tmp_path / "sub").mkdir()
    line = start_fails(tmp_path)
    assert str(tmp_path) in line or "precious" in line
    assert (tmp_path / "precious").read_bytes() == b"data"
    (tmp_path / "precious").unlink()
    assert "'sub'" in start_fails(tmp_path)
    assert not (tmp_path / "FORMAT").exists() and not (tmp_path / "seg").exists()


def test_newer_format_is_refused(tmp_path):
    (tmp_path / "FORMAT").write_text("ocache objects 99\n")
    line = start_fails(tmp_path)
    assert "the data directory has format 99; this program reads formats 1 to 3" in line
    assert os.listdir(tmp_path) == ["FORMAT"] and (tmp_path / "FORMAT").read_text() == "ocache objects 99\n"


def test_file_in_place_of_the_directory(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"x")
    assert str(path) in start_fails(path)


def test_8_5_errors_read_only_directory(tmp_path):
    with tmpfs(tmp_path, "ro") as path:
        assert str(path) in start_fails(path)


def test_8_5_twice_on_the_same_directory(node):
    line = start_fails(node.directory)
    assert node.directory in line and str(node.process.pid) in line
    with node.client() as c:
        c.put("still", b"here")
        assert c.get("still") == b"here"


def test_port_in_use(tmp_path, node):
    code, _, err = run("-disk", str(tmp_path / "d"), "-listen-addr", f"127.0.0.1:{node.grpc_port}",
                       "-listen-http", "127.0.0.1:0")
    assert code == 1 and str(node.grpc_port) in err
    code, _, err = run("-disk", str(tmp_path / "d"), "-listen-addr", "127.0.0.1:0",
                       "-listen-http", f"127.0.0.1:{node.http_port}")
    assert code == 1 and str(node.http_port) in err
    for addr in ("nonsense", "127.0.0.1:99999", "127.0.0.1:-1"):
        code, _, err = run("-disk", str(tmp_path / "d"), "-listen-addr", addr)
        assert code == 2 and addr in err


def test_directory_can_be_copied(new_node, tmp_path):
    n = new_node()
    with n.client() as c:
        c.put("small", b"v")
        c.put("large", pattern(3 * CHUNK))
    assert n.stop() == 0
    shutil.copytree(n.directory, tmp_path / "copy")
    other = new_node(directory=tmp_path / "copy")
    with other.client() as c:
        assert c.get("small") == b"v" and c.get("large") == pattern(3 * CHUNK)


def test_restart_keeps_everything(new_node):
    n = new_node()
    sizes = [0, 1, 100, 5000, 100 * KIB, CHUNK, CHUNK + 1, 3 * MIB]
    with n.client() as c:
        for i, size in enumerate(sizes):
            c.put(f"k{i}", pattern(size, i))
        c.put("gone", b"v")
        c.delete("gone")
    for end in ("stop", "kill", "stop", "stop"):
        if end == "stop":
            assert n.stop() == 0
        else:
            n.kill()
        n.start()
        with n.client() as c:
            assert c.list_all() == sorted(f"k{i}" for i in range(len(sizes)))
            for i, size in enumerate(sizes):
                assert c.get(f"k{i}") == pattern(size, i)
            assert c.find("gone") is None


def damage(path, offset, xor=0xFF):
    with open(path, "r+b") as f:
        f.seek(offset)
        byte = f.read(1)
        f.seek(offset)
        f.write(bytes([byte[0] ^ xor]))


def test_8_5_flipped_byte_of_a_small_value_is_a_miss(new_node):
    n = new_node("-memory", "0")
    with n.client() as c:
        c.put("before", b"1" * 1000)
        c.put("rotten", b"2" * 1000)
        c.put("behind", b"3" * 1000)
        segment = os.path.join(n.directory, n.disk_files()[0][-1])
        with open(segment, "rb") as f:
            at = f.read().index(b"2" * 1000)
        damage(segment, at + 500)
        assert c.find("rotten") is None
        assert c.get("before") == b"1" * 1000 and c.get("behind") == b"3" * 1000
        assert n.metrics()["ocache_corrupt_records_total"] >= 1
        c.put("rotten", b"new")
        assert c.get("rotten") == b"new"
    n.kill()
    n.start()
    with n.client() as c:
        assert c.get("rotten") == b"new"
        assert c.get("before") == b"1" * 1000 and c.get("behind") == b"3" * 1000


def value_file(n):
    files = n.disk_files()[1]
    assert len(files) == 1
    return os.path.join(n.directory, files[0])


def test_8_5_flipped_byte_of_a_first_chunk_is_a_miss(new_node):
    n = new_node()
    with n.client() as c:
        c.put("k", pattern(4 * CHUNK))
        damage(value_file(n), 1000)
        assert c.find("k") is None
        c.put("k", pattern(4 * CHUNK, 1))
        assert c.get("k") == pattern(4 * CHUNK, 1)


def test_8_5_flipped_byte_of_a_later_chunk_is_data_loss(new_node):
    """What was sent cannot be taken back; the call ends with an error instead of wrong bytes."""
    n = new_node()
    value = pattern(4 * CHUNK)
    with n.client() as c:
        c.put("k", value)
        damage(value_file(n), 3 * CHUNK)
        got = []
        code, text = error_of(lambda: [got.append(m.data) for m in
                                       c.stub.Get(c.pb.GetRequest(key="k"))])
        assert (code, text) == (Code.DATA_LOSS, "data corruption detected")
        received = b"".join(got)
        assert value.startswith(received) and CHUNK <= len(received) < 3 * CHUNK
        # From then on it is known to be unreadable.
        assert c.find("k") is None


def test_8_5_flipped_byte_of_any_file_while_stopped(new_node):
    """It costs what lies there, which is a miss and is counted, and neither a start nor another value."""
    sizes = [5000] * 20 + [2 * CHUNK]
    lost = {("segment", 0): 20, ("segment", 0.4): 1, ("value", 0): 1, ("value", 0.4): 1}
    n = new_node("-memory", "0", start=False)
    for name, places in {"FORMAT": (0, 7, 15, 16), "CLOCK": (0, 64, 96), "checkpoint": (0, 0.4, 0.999),
                         "segment": (0, 0.4, 0.999), "value": (0, 0.4)}.items():
        for at in places:  # or the part of the file in front of it
            n.start()
            with n.client() as c:
                for i, size in enumerate(sizes):
                    c.put(f"k{i:02}", pattern(size, i))
            assert n.stop() == 0
            segments, values, _ = n.disk_files()
            newest = max(s for s in segments if os.path.getsize(os.path.join(n.directory, s)) > 100_000)  # the next may be there
            path = os.path.join(n.directory, {"segment": newest, "value": values[0]}.get(name, name))
            damage(path, int(at * os.path.getsize(path)) if at < 1 else at)
            n.start()
            with n.client() as c:
                found = [c.find(f"k{i:02}") for i in range(len(sizes))]
                assert all(value in (None, pattern(size, i)) for i, (value, size) in enumerate(zip(found, sizes)))
                assert (name, at, found.count(None)) == (name, at, lost.get((name, at), 0))
            metrics = n.metrics()
            assert metrics["ocache_corrupt_records_total"] >= (found.count(None) or name == "checkpoint")
            assert metrics["ocache_quarantined_segments"] == (name == "segment" and at < 0.5)
            assert n.stop() == 0


def test_8_5_missing_value_file_is_a_miss(new_node):
    n = new_node()
    with n.client() as c:
        c.put("k", pattern(4 * CHUNK))
        c.put("other", b"v")
    assert n.stop() == 0
    os.unlink(value_file(n))
    n.start()
    with n.client() as c:
        assert c.find("k") is None
        assert c.get("other") == b"v"
        c.put("k", b"new")
        assert c.get("k") == b"new"


def test_8_5_torn_tail_of_the_log(new_node):
    """8.5: what a crash left half written at the end costs that record and nothing else."""
    n = new_node()
    with n.client() as c:
        for i in range(99):
            c.put(f"k{i:02d}", pattern(1000, i))
        c.put("k99", pattern(8 * KIB, 99))
    n.kill()
    segment = os.path.join(n.directory, sorted(n.disk_files()[0])[-1])
    with open(segment, "r+b") as f:
        data = f.read()
        end = len(data.rstrip(b"\0"))
        f.truncate((end - 500) // (4 * KIB) * (4 * KIB))  # a killed write ends at a page boundary; any other cut is corruption
    n.start()
    with n.client() as c:
        assert c.list_all() == [f"k{i:02d}" for i in range(99)]
        for i in range(99):
            assert c.get(f"k{i:02d}") == pattern(1000, i)
        c.put("k99", b"again")
    n.kill()
    n.start()
    with n.client() as c:
        assert c.get("k99") == b"again" and len(c.list_all()) == 100


@pytest.mark.long
def test_8_5_kill_loses_nothing_acknowledged(tmp_path):
    """Two rounds of load, kill -9 and a comparison with a model, the second with a cap that evicts."""
    done = subprocess.run([sys.executable, os.path.join(os.path.dirname(os.path.abspath(__file__)), "kill_test.py"), "--rounds", "2",
                           "--directory", str(tmp_path / "kill")], capture_output=True, text=True, timeout=300, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr


def test_8_5_start_with_many_keys(new_node):
    """8.5: a node that was killed with many keys starts with all of them. bench/run measures how long that takes."""
    keys = 1_000_000 if os.environ.get("OC_LONG") == "1" else 100_000
    n = new_node()
    load = os.path.join(os.path.dirname(os.path.dirname(os.path.dirname(binary()))), "bench", "load")
    subprocess.run([load, f"127.0.0.1:{n.grpc_port}", "preload", "-n", str(keys), "-k", str(keys), "-c", "4", "-m", "64"],
                   check=True, timeout=300, stdout=subprocess.DEVNULL)
    assert n.metrics()["ocache_keys_total"] == keys
    n.kill()
    n.start()
    assert n.metrics()["ocache_keys_total"] == keys
