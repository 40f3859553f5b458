#!/usr/bin/env python3
"""What a killed process must not lose: rounds of mixed load from several clients, kill -9 at a random moment,
restart, and a comparison of everything with a model.

  kill_test.py [--rounds N] [--seed S] [--directory DIR]

The model keeps for each key the operations that may be the one in force: an operation is out once another
one that began after its end was acknowledged. Operations without an answer (in flight at the kill, or failed) may
have happened or not. After a restart each key must hold the result of an operation that is still in,
whole and unchanged; the list must name exactly the keys that can be read, and exactly the large values must have a
file that is not queued for removal. Reads under load are held against the same model.

Every other round has a cap that is too small, one of the policies, compaction and values that expire. Then a value may be
missing, but for the small ones written last, and the bytes on the disk stay below the cap. One that was missed does not
come back while the process lives. After a kill it may, for dropping the oldest segment is not written down: then it is the
value that was there last, never an older one, and not when a later operation was acknowledged.

A failure prints the seed and leaves the data directory; an interruption leaves nothing."""

import argparse
import glob
import hashlib
import os
import random
import shutil
import signal
import sys
import tempfile
import threading
import time

import grpc

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

from harness import CHUNK, Node, drop_stubs, wait_for  # noqa: E402

THREADS = 4
WINDOW = 6  # operations that one thread has in flight
KEYS = 300
SIZES = [0, 1, 40, 100, 1000, 3000, 5000, 70000, CHUNK - 1, CHUNK, CHUNK + 1, 700000, 2500000]
CAP = 16 << 20  # of the rounds that evict: less than the values need
CAP_SLACK = 1 << 20  # the clock, the format file, directories
RECENT = 512 << 10  # a small value is not evicted before so much was written behind it
TTL_SLACK = 1.5  # seconds; expiry counts whole ones
WEIGHTS = [3, 5, 20, 20, 20, 10, 10, 6, 1, 1, 2, 2, 1]


class Failure(Exception):
    pass


def content(key, number, size):
    """The value of one put: every byte depends on all three."""
    seed = hashlib.sha256(f"{key} {number} {size}".encode()).digest()
    return random.Random(seed).randbytes(size)


class Operation:
    __slots__ = ("number", "size", "begun", "ended", "ttl", "begun_s", "ended_s", "behind")

    def __init__(self, number, size, begun, ttl=0):
        self.ttl = ttl
        self.begun_s = time.time()
        self.ended_s = None
        self.behind = 0  # bytes that had been written when it began
        self.number = number
        self.size = size  # None: a deletion
        self.begun = begun
        self.ended = None  # None: no answer yet

    def may_be_expired(self):
        return self.ttl > 0 and time.time() >= self.begun_s + self.ttl - TTL_SLACK

    def must_be_expired(self, at_s):
        return self.ttl > 0 and self.ended_s is not None and at_s > self.ended_s + self.ttl + TTL_SLACK

    def value(self, key):
        return None if self.size is None else content(key, self.number, self.size)

    def __repr__(self):
        what = "delete" if self.size is None else f"put of {self.size}"
        return f"#{self.number} {what} [{self.begun}, {self.ended}]"


class Model:
    def __init__(self):
        self.lock = threading.Lock()
        self.clock = 0
        # Nothing was ever put: as if deleted at the beginning of time.
        first = Operation(0, None, 0)
        first.ended = 0
        self.keys = {f"key/{i:04d}": [first] for i in range(KEYS)}
        self.begun = {key: [] for key in self.keys}  # every operation of this round, for reads under load
        self.evicted_from = {key: [] for key in self.keys}  # by a miss of this process: it may be back after a kill
        self.acknowledged = 0
        self.evicts = False  # in this round
        self.written = 0
        self.evicted = self.expired = self.refused = 0  # as seen by reads

    def tick(self):
        self.clock += 1
        return self.clock

    def begin(self, key, size, ttl=0):
        with self.lock:
            now = self.tick()
            op = Operation(now, size, now, ttl)
            op.behind = self.written
            self.written += size or 0
            self.keys[key].append(op)
            self.begun[key].append(op)
            return op

    def acknowledge(self, key, op):
        with self.lock:
            op.ended = self.tick()
            op.ended_s = time.time()
            self.acknowledged += 1
            self.evicted_from[key] = [o for o in self.evicted_from[key] if o[1] > op.begun]
            self.keys[key] = [o for o in self.keys[key] if o.ended is None or o.ended > op.begun]

    def snapshot(self, key):
        """What may be in force now, and what the time is."""
        with self.lock:
            return list(self.keys[key]), self.clock, time.time()

    def gone(self, key, candidates, clock):
        """A miss that no deletion explains. If it may be, it is as good as one: what was there does not come back."""
        expired = any(o.may_be_expired() for o in candidates)
        recent = [o for o in candidates if o.size is not None and o.size <= CHUNK]
        with self.lock:
            all_recent = len(recent) == len(candidates) and all(self.written - o.behind < RECENT for o in recent)
            if not expired and (not self.evicts or all_recent):
                return None
            self.expired += expired
            self.evicted += not expired
            op = Operation(clock, None, clock)
            op.ended = self.tick()
            if self.evicts:
                self.evicted_from[key] += [(o, op.ended) for o in candidates if o.size is not None]
            self.keys[key] = [o for o in self.keys[key] if o.ended is None or o.ended > clock] + [op]
            self.begun[key].append(op)
            return op

    def since(self, key, clock):
        with self.lock:
            return [o for o in self.begun[key] if o.begun > clock]

    def restart(self, evicted):
        """Before a start. `evicted`: the process before could evict, with nobody looking, until it ended."""
        with self.lock:
            for key, ops in self.keys.items():
                back = [o for o, _ in self.evicted_from[key] if o not in ops]
                if evicted and not any(o.size is None for o in ops):
                    back.append(Operation(self.clock, None, self.clock))
                    back[-1].ended = self.tick()
                self.keys[key] = ops + back
                self.evicted_from[key] = []

    def settle(self, key, op):
        """After a restart: this one is in force, the others did not happen or are overwritten. A read cannot distinguish
        puts of identical values, such as two empty ones with different TTLs, so all of them remain candidates."""
        with self.lock:
            other_puts = [put for put in self.keys[key] if put is not op and put.size is not None]
            candidates = [op] + [put for put in other_puts if put.size == op.size and put.value(key) == op.value(key)]
            for write in candidates:
                if write.ended is None:
                    write.ended = self.tick()
                    write.ended_s = time.time()
            if self.evicts and op.size is None:
                # Evicted by this process, or by the one before it: its record may still be there.
                known = [o for o, _ in self.evicted_from[key]]
                self.evicted_from[key] += [(o, op.ended) for o in self.keys[key] if o.size is not None and o not in known]
            self.keys[key] = candidates
            self.begun[key] = []


def check(model, key, value, before, where):
    """`before` is what was possible when the read began; whatever began meanwhile is possible too."""
    possible, clock, at_s = before
    candidates = possible + model.since(key, clock)
    for op in candidates:
        if value is None and op.size is None:
            return op
        if value is not None and len(value) == op.size and op.value(key) == value:
            if op.must_be_expired(at_s):
                continue
            return op
    op = model.gone(key, candidates, clock) if value is None else None
    if op is not None:
        return op
    size = "no value" if value is None else f"a value of {len(value)} bytes"
    raise Failure(f"{where}: {key} has {size}, possible were {candidates}")


class Load:
    def __init__(self, node, model, rng):
        self.node = node
        self.model = model
        self.stop = threading.Event()
        self.failure = None
        self.threads = [threading.Thread(target=self.work, args=(random.Random(rng.random()),), daemon=True)
                        for _ in range(THREADS)]

    def __enter__(self):
        for t in self.threads:
            t.start()
        return self

    def __exit__(self, *exc):
        self.stop.set()
        for t in self.threads:
            t.join(40)
        # Once in a thousand drains, a call of grpcio 1.76 outlives both the node's process and its own deadline of 30 s.
        # To the model that is an operation without an answer.
        if any(t.is_alive() for t in self.threads):
            if self.node.process is not None:
                raise Failure("a client thread did not end")
            print("warning: a call of grpcio outlived the node and its deadline", flush=True)
        if self.failure is not None:
            raise self.failure

    def work(self, rng):
        try:
            with self.node.client() as c:
                while not self.stop.is_set() and self.turn(c, rng):
                    pass
        except Failure as e:
            self.failure = e
        except Exception as e:  # noqa: BLE001: a fault of the test itself is a failure too
            self.failure = Failure(f"{type(e).__name__}: {e}")

    def turn(self, c, rng):
        """A few operations at once. False when the node is gone."""
        calls = []
        for key in rng.sample(sorted(self.model.keys), WINDOW):
            dice = rng.random()
            if dice < 0.65:
                size = rng.choices(SIZES, WEIGHTS)[0]
                ttl = rng.choice([0, 0, 0, 2, 5, 3600]) if self.model.evicts else 0
                op = self.model.begin(key, size, ttl)
                calls.append((key, op, self.put(c, rng, key, op)))
            elif dice < 0.85:
                op = self.model.begin(key, None)
                calls.append((key, op, c.stub.Delete.future(c.pb.DeleteRequest(key=key), timeout=30)))
            else:
                self.read(c, key)
        alive = True
        for key, op, call in calls:
            try:
                call.result()
                self.model.acknowledge(key, op)
            except grpc.RpcError as e:
                if self.model.evicts and e.code() == grpc.StatusCode.RESOURCE_EXHAUSTED:
                    self.model.refused += 1  # by the deadline of a write that waits for space
                    continue
                alive = False
                if e.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED,
                                    grpc.StatusCode.DEADLINE_EXCEEDED):
                    raise Failure(f"{key}: {e.code()} {e.details()}") from e
        return alive

    def put(self, c, rng, key, op):
        value = op.value(key)
        if rng.random() < 0.6:
            return c.stub.PutObject.future(c.pb.PutRequest(key=key, data=value, ttl_seconds=op.ttl), timeout=30)
        step = rng.choice([1000, 65536, CHUNK])
        if len(value) // step > 50:
            step = CHUNK

        def messages():
            yield c.pb.PutRequest(key=key, ttl_seconds=op.ttl)
            for i in range(0, len(value), step):
                yield c.pb.PutRequest(data=value[i:i + step])
        return c.stub.Put.future(messages(), timeout=30)

    def read(self, c, key):
        before = self.model.snapshot(key)
        try:
            value = c.find(key, timeout=30)
        except grpc.RpcError as e:
            if e.code() == grpc.StatusCode.DATA_LOSS or e.code() == grpc.StatusCode.INTERNAL:
                raise Failure(f"read of {key}: {e.code()} {e.details()}") from e
            return
        check(self.model, key, value, before, "read under load")


def verify(node, model, drain):
    large = 0
    with node.client() as c:
        listed = c.list_all("key/", 77)
        if listed != sorted(set(listed)):
            raise Failure("the list is not sorted or names a key twice")
        present = []
        passing = {k for k in listed if model.evicts or any(o.ttl for o in model.snapshot(k)[0])}
        for key in sorted(model.keys):
            value = c.find(key)
            model.settle(key, check(model, key, value, model.snapshot(key), "after the restart"))
            if value is not None:
                present.append(key)
                large += len(value) > CHUNK
        # What was listed may be evicted, or expire, before it is read.
        if not set(present) <= set(listed) or not set(listed) - set(present) <= passing:
            raise Failure(f"listed but unreadable: {sorted(set(listed) - set(present))}, "
                          f"readable but not listed: {sorted(set(present) - set(listed))}")

    def fits(files):
        return files == large or (passing and files <= large)

    # What nothing names any more, empty or not, is queued and goes some ten seconds later. Not every round waits for that.
    def accounted():
        files = len(glob.glob("val/*/*.val", root_dir=node.directory))
        return fits(len(node.disk_files()[1])) or (not drain and fits(files - node.metrics()["ocache_deletion_queue_depth"]))
    try:
        wait_for(accounted, 60, "value files without an owner to go")
    except AssertionError as e:
        raise Failure(f"{len(node.disk_files()[1])} value files for {large} large values") from e
    return present


def used_bytes(node):
    total = 0
    for base, _, names in os.walk(node.directory):
        for name in names:
            try:
                total += os.stat(os.path.join(base, name)).st_blocks * 512
            except FileNotFoundError:
                pass  # reclaimed meanwhile
    return total


def check_cap(node, model, where):
    if model.evicts and used_bytes(node) > CAP + CAP_SLACK:
        raise Failure(f"{where}: {used_bytes(node)} bytes on the disk with a cap of {CAP}")


def one_round(number, node, model, rng, last):
    mode = rng.choice(["none", "none", "interval", "always"])
    node.args = ["-sync", mode, "-sync-interval", "50ms", "-segment-size", rng.choice(["1MiB", "8MiB", "0"])]
    # What the round before left may be more than the cap; the first start under it makes room.
    evicted = model.evicts
    model.evicts = number % 2 == 1
    model.restart(evicted)
    policy = ("lru", "fifo", "s3fifo")[number // 2 % 3]
    limits = ["-max-disk-usage", str(CAP), "-eviction-policy", policy, "-compaction-bytes-per-second", "0",
              "-fragmentation-threshold", rng.choice(["0.2", "0.5"])]
    if model.evicts:
        node.args = ["-sync", mode, "-sync-interval", "50ms", "-segment-size", "1MiB"] + limits
    if number > 0 and rng.random() < 0.3:
        # Killed again while it loads, or just after.
        node.start(wait_ready=False)
        time.sleep(rng.random() * 0.05)
        node.kill()
        model.restart(model.evicts)
    node.start()
    before, gone = model.acknowledged, (model.evicted, model.expired, model.refused)
    clean = rng.random() < 0.1
    if model.evicts:
        wait_for(lambda: used_bytes(node) <= CAP + CAP_SLACK, 60, "the bytes on the disk to be below the cap")
    with Load(node, model, rng):
        wait_for(lambda: model.acknowledged > before, 60, "the first acknowledgement")
        # The moment is random: that is the point.
        time.sleep(rng.uniform(0.5, 4) if model.evicts else rng.uniform(0.05, 1.5))
        check_cap(node, model, "under load")
        if clean:
            node.signal(signal.SIGTERM)
            if node.wait() != 0:
                raise Failure("the exit code after SIGTERM is not 0")
        else:
            node.kill()
    node.args = limits if model.evicts else []
    model.restart(model.evicts)
    node.start()
    check_cap(node, model, "after the restart")
    present = verify(node, model, drain=last or number % 10 == 9)
    corrupt = node.metrics()["ocache_corrupt_records_total"]
    node.kill()
    print(f"round {number}: {mode}, {model.acknowledged - before} acknowledged, {len(present)} keys, "
          f"{'stopped' if clean else 'killed'}, {corrupt:g} records skipped", end="")
    if model.evicts:
        print(f"; {policy}: {model.evicted - gone[0]} missed, {model.expired - gone[1]} expired, "
              f"{model.refused - gone[2]} refused", end="")
    print(flush=True)


def clean(node, base):
    node.close()
    shutil.rmtree(base)
    drop_stubs()


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=int.from_bytes(os.urandom(4), "little"))
    parser.add_argument("--directory")
    args = parser.parse_args()
    print(f"seed {args.seed}", flush=True)
    rng = random.Random(args.seed)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    base = args.directory or tempfile.mkdtemp(prefix="oc-kill-")
    node = Node(os.path.join(base, "data"))
    model = Model()
    try:
        for number in range(args.rounds):
            one_round(number, node, model, rng, last=number + 1 == args.rounds)
    except (Failure, AssertionError) as e:
        print(f"FAILED with seed {args.seed}: {e}\nthe data is in {base}, the log in {node.log_path}")
        if node.process is not None:
            node.kill()
        drop_stubs()
        return 1
    except KeyboardInterrupt:
        clean(node, base)
        print("interrupted")
        return 130
    clean(node, base)
    print(f"{args.rounds} rounds, {model.acknowledged} acknowledged operations: nothing was lost")
    return 0


if __name__ == "__main__":
    sys.exit(main())
