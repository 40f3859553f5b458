"""Load on a cluster in which one node is in trouble, and a model of its own that judges every answer.

Each key has one writer. Keys of the nodes that are well are held to a register: a read gives what was acknowledged last, or what
is being written, and no call fails. Keys of the node in trouble may miss, fail in the documented ways, or show an older state, but
never bytes that nobody wrote; `verdict` says what must be true of them once all is well."""

import random
import threading
import time

import grpc

from harness import pattern, wait_for

Code = grpc.StatusCode
DEADLINE_S = 6  # of calls that may fail
WELL_DEADLINE_S = 60  # of those that may not: generous, the machine may be busy
SIZES = [13, 400, 6000, 70000]


def fnv1a32(key):
    h = 2166136261
    for b in key.encode():
        h = ((h ^ b) * 16777619) & 0xFFFFFFFF
    return h


def owners(topology, keys):
    """{key: id of its owner} by the guide's rules."""
    active = {n.id for n in topology.nodes if n.status == 0 and n.listen_address}
    slots = sorted((t, n.node_id) for n in topology.ring_config.node_tokens if n.node_id in active for t in n.tokens)
    hashes = {k: fnv1a32(k) for k in keys}
    return {k: next((i for t, i in slots if t > h), slots[0][1]) for k, h in hashes.items()}


def value(key, number):
    size = 300000 if number % 29 == 17 else SIZES[(number + len(key)) % len(SIZES)]
    return b"%s %d " % (key.encode(), number) + pattern(size, number)


class Key:
    """What was written to a key: attempt by attempt, from 1; None where it was a removal."""

    def __init__(self, name):
        self.name, self.lock = name, threading.Lock()
        self.removal = [False]  # by attempt; attempt 0 is that there is nothing yet
        self.acknowledged = 0
        self.unknown = set()  # attempts that failed: perhaps done, perhaps not

    def begin(self, removal):
        with self.lock:
            self.removal.append(removal)
            return len(self.removal) - 1

    def end(self, number, done):
        with self.lock:
            if done:
                self.acknowledged = number
            else:
                self.unknown.add(number)

    def state(self):
        with self.lock:
            return self.acknowledged, len(self.removal) - 1

    def removed_in(self, first, last):
        with self.lock:
            return any(i == 0 or self.removal[i] for i in range(first, last + 1))


class Load:
    """`trouble`: ids of the nodes whose keys may suffer. `entries`: the nodes that are well; all calls go through them.
    `codes`: how calls for its keys may fail."""

    def __init__(self, entries, trouble, codes=(Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED), count=60):
        self.entries, self.codes = entries, codes
        self.trouble = (trouble,) if isinstance(trouble, str) else trouble
        names = [f"key/{i}" for i in range(2 * count)]
        owner = owners(entries[0].topology(), names)
        ill = sum(owner[k] in self.trouble for k in names[:count])
        if 6 <= ill <= count - 10:  # Tokens are random, so now and then it takes more keys.
            names = names[:count]
        self.keys = {k: Key(k) for k in names}
        self.well = [self.keys[k] for k in names if owner[k] not in self.trouble]
        self.ill = [self.keys[k] for k in names if owner[k] in self.trouble]
        assert len(self.well) >= 10 and len(self.ill) >= 6, "the ring is too uneven"
        self.lock, self.failures, self.errors = threading.Lock(), [], []
        self.counts = dict.fromkeys(("well_written", "well_read", "ill_written", "ill_read", "ill_missed"), 0)
        self.end, self.ill_pause, self.threads = threading.Event(), threading.Event(), []
        self.ill_writing = threading.Lock()
        self.before = {}

    # ---- one call each ----

    def count(self, what):
        with self.lock:
            self.counts[what] += 1

    def wrong(self, text):
        with self.lock:
            self.failures.append(text)

    def failed(self, key, node, e, what):
        text = f"{what} {key.name} through {node.node_id}: {e.code().name} {e.details()}"
        if key in self.well:
            self.wrong(f"of a node that is well: {text}")
        elif e.code() not in self.codes or (
                e.code() == Code.UNAVAILABLE and not any(t in e.details() for t in self.trouble)):
            self.wrong(f"not a documented failure: {text}")
        with self.lock:
            self.errors.append(text)

    def deadline_s(self, key):
        return WELL_DEADLINE_S if key in self.well or not self.codes else DEADLINE_S

    def write(self, client, node, key, removal=False):
        number, deadline_s = key.begin(removal), self.deadline_s(key)
        try:
            if removal:
                client.delete(key.name, timeout=deadline_s)
            else:
                client.put(key.name, value(key.name, number), timeout=deadline_s)
        except grpc.RpcError as e:
            key.end(number, False)
            self.failed(key, node, e, "delete" if removal else "put")
            return False
        key.end(number, True)
        return True

    def seen(self, key, data):
        """The attempt whose value this is; -1 for bytes that nobody wrote."""
        if data is None:
            return None
        try:
            name, number, _ = data[:40].split(b" ", 2)
            number = int(number)
        except ValueError:
            number = -1
        if not 0 < number <= key.state()[1] or key.removal[number] or data != value(key.name, number):
            self.wrong(f"wrong bytes of {key.name}: {len(data)} bytes, {data[:40]!r}")
            return -1
        return number

    def read(self, client, node, key):
        first, _ = key.state()
        try:
            data = client.find(key.name, timeout=self.deadline_s(key))
        except grpc.RpcError as e:
            self.failed(key, node, e, "get")
            return
        number = self.seen(key, data)
        _, last = key.state()
        if key in self.well:
            good = key.removed_in(first, last) if number is None else first <= number
            if not good:
                self.wrong(f"{key.name} through {node.node_id}: {number}, where {first} was acknowledged ({last} begun)")
        elif number is None:
            self.count("ill_missed")

    # ---- threads ----

    def writer(self, keys, node, ill):
        chance = random.Random(len(keys) * 7 + ill)
        with node.client() as c:
            while not self.end.wait(0.004):
                if ill and self.ill_pause.is_set():
                    continue
                key = chance.choice(keys)
                removal = chance.random() < 0.1
                if ill:
                    with self.ill_writing:
                        done = not self.ill_pause.is_set() and self.write(c, node, key, removal)
                else:
                    done = self.write(c, node, key, removal)
                if done:
                    self.count("ill_written" if ill else "well_written")

    def reader(self, keys, node, ill):
        chance = random.Random(len(keys) * 13 + ill)
        with node.client() as c:
            while not self.end.wait(0.004):
                self.read(c, node, chance.choice(keys))
                self.count("ill_read" if ill else "well_read")

    def thread(self, target, *args):
        def body():
            try:
                target(*args)
            except Exception as e:  # whatever it is, the test is to fail of it
                self.wrong(f"{target.__name__}: {e!r}")
        t = threading.Thread(target=body, daemon=True)
        t.start()
        self.threads.append(t)

    def start(self):
        """Writes every key once, then begins."""
        with self.entries[0].client() as c:
            for key in self.keys.values():
                assert self.write(c, self.entries[0], key), self.errors
        self.before = {k.name: k.acknowledged for k in self.ill}
        for i, (keys, ill) in enumerate(((self.well, False), (self.ill, True))):
            self.thread(self.writer, keys, self.entries[i % len(self.entries)], ill)
            for node in self.entries:
                self.thread(self.reader, keys, node, ill)
        self.goes_on()
        return self

    def goes_on(self, more=60, timeout_s=120):
        """Returns once the nodes that are well have done that much more."""
        start = dict(self.counts)
        wait_for(lambda: self.failures or all(self.counts[k] >= start[k] + more for k in ("well_written", "well_read")),
                 timeout_s, "calls to nodes that are well")
        assert not self.failures, self.failures[:5]

    def until(self, condition, timeout_s, what):
        """Goes on till then; the nodes that are well serve meanwhile, which the threads check."""
        wait_for(lambda: self.failures or condition(), timeout_s, what)
        assert not self.failures, self.failures[:5]

    def hold_ill_writes(self):
        """From now on nobody writes to keys of the node in trouble; what was begun has ended."""
        self.ill_pause.set()
        with self.ill_writing:
            pass

    def mark(self):
        """What is acknowledged now lies with the node that gets into trouble next."""
        self.hold_ill_writes()
        self.before = {k.name: k.state()[0] for k in self.ill}
        self.ill_pause.clear()

    def stop(self):
        self.end.set()
        for t in self.threads:
            t.join(WELL_DEADLINE_S + 30)
            assert not t.is_alive()
        assert not self.failures, self.failures[:5]

    # ---- once all is well ----

    def verdict(self, nodes, lost=False):
        """Every key through every node. `lost`: the node in trouble may have lost its values. Returns the keys of the node in
        trouble that show something older than what was acknowledged last, and those that show something that surely was stored
        before the trouble ended: an attempt that failed may have been carried out late, when its bytes came through."""
        old, surely = set(), set()
        for node in nodes:
            with node.client() as c:
                for key in self.keys.values():
                    number = self.seen(key, c.find(key.name, timeout=30))
                    acknowledged, last = key.state()
                    where = f"{key.name} through {node.node_id}: {number}, {acknowledged} acknowledged, {last} begun"
                    if key in self.well:
                        assert (number or 0) == (0 if key.removal[acknowledged] else acknowledged), where
                        continue
                    before = self.before[key.name]
                    if number is None:
                        assert lost or key.removed_in(before, last), where
                    else:
                        assert lost or number >= before, where
                        if number < acknowledged:
                            old.add(key)
                        if number not in key.unknown:
                            surely.add(key)
        assert not self.failures, self.failures[:5]
        return old, surely

    def read_all(self, nodes, keys):
        """Those keys through every node, once more: how many reads gave a value."""
        given = 0
        for node in nodes:
            with node.client() as c:
                given += sum(self.seen(k, c.find(k.name, timeout=30)) is not None for k in keys)
        return given


def stale_reads(node):
    return int(node.metrics().get("ocache_stale_reads_total", 0))


def busy(load, s):
    """Load for about that long."""
    end = time.monotonic() + s
    load.until(lambda: time.monotonic() > end, s + 60, "the end of the load")
