"""Engines that store portable blocks, and the check that one continues from another's."""

import itertools

import kinds
import numpy
from engines import NO_COMPILER, Driven, Engine, tokens
from sglang_servers import Server, host_cache, launcher_of
from sharing import FETCHED, LOADED, PREFIX_TOKENS

TOLERANCE = 1e-3  # of the logits, in float32
numbers = itertools.count()


class WrongLogits(AssertionError):
    pass


class Sharer:
    """run(prompt, salt) gives the tokens that it loaded, and returns when its saves have ended."""

    def __init__(self, kv, manager):
        self.manager, self.name = manager, f"{type(self).__name__}-{next(numbers)}"
        self.log = kv.directory / f"{self.name}.log"
        self.env = {"LAST_LOGITS": str(self.log.with_suffix(".logits")), **NO_COMPILER}

    def logits(self):
        return numpy.fromfile(self.env["LAST_LOGITS"], numpy.float32)


class Vllm(Sharer):
    def __init__(self, kv, manager, share, model, tp=1, pp=1, gpu_order=True, extra=(), **options):
        super().__init__(kv, manager)
        options = {**kinds.TINY, "model": model, "block_size": 64, "max_model_len": 512, **options}
        options |= {"tensor_parallel_size": tp, "pipeline_parallel_size": pp}
        options |= {"max_num_batched_tokens": 512, "extra": {"orbitkv.share": share, **dict(extra)}}
        env = {**self.env, "CPU_GPU_ORDER": "1" if gpu_order and share == "engines" else ""}
        self.engine = kv.own(Engine(self.log, manager.socket, env=env, **options))

    def run(self, prompt, salt=None, **options):
        (result,) = self.engine.generate(prompt, max_tokens=1, salt=salt, **options)
        self.engine.call("drain")
        assert self.engine.call("reset")
        return result["cached"]


class Sglang(Sharer):
    def __init__(self, kv, manager, share, model, **options):
        super().__init__(kv, manager)
        options |= {"model_path": model, "max_total_tokens": 4096}
        options |= host_cache(manager, **{"orbitkv.share": share})
        self.engine = Server(launcher_of(kv), kv, options, self.env)

    def run(self, prompt, salt=None):
        result = self.engine.run(prompt, cache_salt=salt, max_tokens=1)
        self.engine.flush()
        return result["cached"]


class Transformers(Sharer):
    def __init__(self, kv, manager, environment="vllm"):
        super().__init__(kv, manager)
        script, options = "transformers_driver.py", {"socket": manager.socket}
        self.engine = kv.own(Driven(self.log, environment, script, options, self.env))

    def load(self, model, dtype="float32", **settings):
        self.engine.call("load", str(model), dtype, **settings)
        return self

    def run(self, prompt, salt=None):
        return self.engine.call("run", prompt, salt)


def new_prompt():
    return tokens(next(numbers), PREFIX_TOKENS + 5)


def computed_by(writer, salt=None, **options):
    prompt = new_prompt()
    assert writer.run(prompt, salt, **options) == 0
    writer.manager.sync()
    return prompt


def check_logits(reader, prompt, tolerance=TOLERANCE, **options):
    """Compares its last run with a cold one."""
    restored = reader.logits()
    assert reader.run(prompt, f"cold {next(numbers)}", **options) == 0
    difference = numpy.abs(restored - reader.logits()).max()
    print(f"the logits of {reader.name} differ by {difference:.2g}")
    if not difference <= tolerance:
        raise WrongLogits(f"the logits of {reader.name} differ by {difference}")


def check_continues(writer, reader, salt=None, tolerance=TOLERANCE, **options):
    """Returns the bytes that came from a peer."""
    prompt, manager = computed_by(writer, salt, **options), reader.manager
    fetched, loaded = manager.metric(FETCHED), manager.metric(LOADED)
    assert reader.run(prompt, salt, **options) == PREFIX_TOKENS, f"{writer.name} to {reader.name}"
    fetched = manager.metric(FETCHED) - fetched
    assert manager.metric(LOADED) > loaded
    assert (fetched > 0) == (manager is not writer.manager)
    check_logits(reader, prompt, tolerance, **options)
    return fetched


def check_all_pairs(*engines, tolerance=TOLERANCE):
    """One direction has a salt."""
    for first, second in itertools.combinations(engines, 2):
        check_continues(first, second, None, tolerance)
        check_continues(second, first, "sél", tolerance)
