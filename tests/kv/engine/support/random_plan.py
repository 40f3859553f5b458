"""What a seed of the random test does: the model, vLLM's settings, and rounds of events."""

import random
from dataclasses import dataclass, field

import kinds

MAX_TOKENS = 320
SHORT, LONG = (20, 130), (200, 288)  # the lengths of prompts
# Speculation runs in Triton's interpreter, which is slow, so it gets fewer and shorter runs.
SPECULATION = ("ngram", "eagle", "eagle_windows", "mtp", "own_draft")
WEIGHTS = {kind: 1 if kind in SPECULATION else 8 for kind in kinds.KINDS} | {"dense": 32}
WEIGHTS["images"] = 20
# Pictures take the place of these tokens. The client gives all at one place the same identifier.
PICTURES = (range(20, 84), range(120, 184))
WITH_ADAPTERS = ("dense", "only_windows", "gemma3")
AMONG_ENGINES = ("dense",)
AMONG_RANKS = ("mla", "gemma3", "gemma4", "gpt_oss", "only_windows", "chunked", "ngram")
OVERLAPPING = ("dense", "mla", "images", "ngram")  # The others ignore orbitkv.layerwise_loads.
ADAPTERS = (None, "a", "b")
# These can lose what the manager holds before it has been checked, so they are rarer.
LOSSES = ("restart", "reset_connector")
DISTURBANCES = ("abort", "abort", "abort", "stall", "stall", "reset", "reset_running")


@dataclass
class Request:
    prompt: list
    max_tokens: int
    priority: int
    adapter: str | None
    angles: tuple = ()  # of its pictures


@dataclass
class Round:
    """An event is (steps to run first, a method of random_run.Run, its arguments)."""

    adapter_change: tuple | None  # (name, whether it keeps its id), before the first event
    events: list = field(default_factory=list)


class Plan:
    def __init__(self, seed):
        self.seed = seed
        self._rng = rng = random.Random(seed)
        (self.kind,) = rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        self.speculates = self.kind in SPECULATION
        self.asynchronous = rng.random() < 0.7
        self.has_adapters = self.kind in WITH_ADAPTERS and rng.random() < 0.4
        # The size of vLLM's cache, in requests of MAX_TOKENS.
        self.cache_requests = rng.choice([1, 1.5, 2, 3, 3])
        self.shortage_rate = rng.choice([0, 0.2, 0.35, 0.35])
        self.scheduler = {
            "scheduling_policy": rng.choice(["fcfs", "priority"]),
            "max_num_scheduled_tokens": rng.choice([72, 100, 128, 200]),
            "long_prefill_token_threshold": rng.choice([0, 32, 32, 50, 64]),
            "max_num_seqs": rng.choice([2, 4, 4, 8]),
            "scheduler_reserve_full_isl": rng.choice([True, False]),
        }
        if self.kind == "mla":  # On a CPU, vLLM does not divide its prompts.
            self.scheduler["max_num_scheduled_tokens"] = 400
        self._prompts = []
        self.rounds = [self._round(first=True), self._round(first=False)]
        if rng.random() < 0.3:  # Most loads are in the second round, and each lasts only a moment.
            self.rounds[1].events.insert(0, (0, "restart_in_next_load", []))
        self.share = "exact"
        if self.kind in AMONG_ENGINES:
            self.share = rng.choice(["exact", "ranks", "engines"])
        elif self.kind in AMONG_RANKS:
            self.share = rng.choice(["exact", "ranks"])
        if rng.random() < 0.5:
            self.rounds.append(self._burst())
        if not self.speculates and rng.random() < 0.3:
            self.rounds.append(self._long_queue())
        if not self.speculates and rng.random() < (0.6 if self.kind == "dense" else 0.15):
            self.rounds.append(self._slow_disk())
        if self.kind == "images":
            self._add_pictures()
        self.overlaps = rng.random() < (0.7 if self.kind in OVERLAPPING else 0.2)
        if self.overlaps and rng.random() < 0.6:  # Portable blocks arrive with all their layers.
            self.share = "exact"

    def __str__(self):
        names = ("kind", "share", "asynchronous", "has_adapters", "cache_requests", "shortage_rate")
        names += ("overlaps",)
        settings = {name: getattr(self, name) for name in names} | self.scheduler
        return " ".join(f"{name}={value}" for name, value in settings.items())

    def has_event(self, name):
        return any(event[1] == name for each in self.rounds for event in each.events)

    def _round(self, first):
        rng, result = self._rng, Round(adapter_change=None)
        if self.has_adapters and not first:
            result.adapter_change = (rng.choice(ADAPTERS[1:]), rng.choice([True, False]))
        count = 3 if self.speculates else rng.randint(4, 6)
        # The last request is long and stays undisturbed, so a round has something to save.
        for lengths in [*rng.choices([SHORT, LONG], [1, 3], k=count - 1), LONG]:
            steps = rng.choice([0, 1, 1, 1, 1, 2, 3])
            result.events.append((steps, "add", [self._request(lengths)]))
        names = rng.choices(DISTURBANCES, k=rng.randint(0, count // 2))
        if first:
            names += rng.sample(LOSSES, rng.choice([0, 0, 1, 1, 2]))
        for name in names:
            place = rng.randrange(1, len(result.events))
            result.events.insert(place, (rng.randint(0, 4), name, [rng.random()]))
        return result

    def _burst(self):
        """Requests with a common prefix arrive together, and only a manager has that prefix."""
        rng, earlier = self._rng, self._request(LONG)
        on_peer = rng.random() < 0.4
        events = [(0, "add", [earlier]), (0, "forget", [])]
        if on_peer:
            events = [(0, "join_cluster", []), *events, (0, "move_to_dying_peer", [])]
        for _ in range(2 if self.speculates else rng.randint(3, 4)):
            whole = len(earlier.prompt)
            prompt = earlier.prompt[: rng.choice([whole, whole, rng.randrange(32, whole)])]
            prompt += rng.choices(range(3, 1000), k=rng.choice([0, 5, 40]))
            request = Request(prompt[:300], rng.choice([1, 3]), rng.randrange(20), earlier.adapter)
            events.append((0, "add", [request]))
        for name in rng.choices(
            ["abort_loader", "abort_loader", "reset_running"], k=rng.randint(0, 2)
        ):
            events.append((1 if name == "reset_running" else 0, name, [rng.random()]))
        return Round(None, events)

    def _long_queue(self):
        """Many more requests than the engine has room for ask about a few documents."""
        rng = self._rng
        documents, events = [self._request((70, 130)) for _ in range(rng.randint(3, 8))], []
        for each in rng.choices(documents, k=rng.randint(24, 48)):
            prompt = each.prompt + rng.choices(range(3, 1000), k=rng.choice([0, 5]))
            request = Request(prompt, rng.choice([1, 2]), rng.randrange(20), each.adapter)
            events.append((rng.choice([0] * 15 + [3]), "add", [request]))
        for name in rng.choices([*DISTURBANCES, "abort_loader"], k=rng.randint(0, 3)):
            events.append((rng.randint(1, 6), name, [rng.random()]))
        return Round(None, events)

    def _slow_disk(self):
        """The hits are on a slow SSD, so the manager ends reads, and a dense model races."""
        rng, earlier = self._rng, [self._request(LONG), self._request(LONG)]
        events = [(0, "add_slow_disk", []), *((0, "add", [each]) for each in earlier)]
        events.append((0, "move_to_disk", [rng.choice([0.3, 1, 3])]))
        for each in [*earlier, rng.choice(earlier)]:
            prompt = (each.prompt + rng.choices(range(3, 1000), k=rng.choice([0, 5, 40])))[:300]
            request = Request(prompt, rng.choice([1, 3]), rng.randrange(20), each.adapter)
            events.append((rng.choice([0, 0, 1, 2]), "add", [request]))
        for name in rng.choices([*DISTURBANCES, "abort_loader", "restart"], k=rng.randint(0, 2)):
            events.append((rng.randint(0, 3), name, [rng.random()]))
        return Round(None, events)

    def _add_pictures(self):
        for _, name, args in (event for each in self.rounds for event in each.events):
            if name == "add":
                count = sum(place.stop < len(args[0].prompt) for place in PICTURES)
                args[0].angles = tuple(self._rng.choices([0, 0, 90], k=count))

    def _request(self, lengths):
        rng = self._rng
        max_tokens = rng.choice([1, 2, 6] if self.speculates else [1, 2, 3, 5, 12])
        length = rng.randint(*lengths)
        if rng.random() < 0.5:  # At and beside the end of a block.
            length += -length % 32 + rng.choice([-3, -1, 0, 1])
        prompt = []
        if self._prompts and rng.random() < 0.5:
            earlier = rng.choice(self._prompts)
            prompt = earlier[: rng.randrange(len(earlier) * 4 // 3)]  # A quarter take all of it.
        prompt = (prompt + rng.choices(range(3, 1000), k=length))[:length]
        self._prompts.append(prompt)
        adapter = rng.choice(ADAPTERS) if self.has_adapters else None
        return Request(prompt, max_tokens, rng.randrange(20), adapter)
