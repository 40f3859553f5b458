"""Two real SGLang engines share prefixes through two managers. The tests run in order."""

import functools
from pathlib import Path
from types import SimpleNamespace

import pytest
from engines import model
from sglang_servers import ADMIN, Server, host_cache, launcher_of
from sharing import (
    LOADED,
    PREFIX_TOKENS,
    SAVED,
    saving,
    share_through_a_peer,
    standalone_in_place_of,
    two_managers,
)

pytestmark = pytest.mark.alone


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with two_managers(tmp_path_factory.mktemp("sglang")) as (kv, a, b):
        launcher = launcher_of(kv)
        options = ADMIN | {"model_path": model(), "max_total_tokens": 2048}
        site = SimpleNamespace(kv=kv, a=a, b=b)
        site.engine_a, site.engine = (Server(launcher, kv, host_cache(m) | options) for m in (a, b))
        site.new_prompt = functools.partial(launcher.call, "prompt", model())
        site.prompt = site.new_prompt(1, PREFIX_TOKENS)
        yield site


def run_afresh(site):
    site.engine.flush()
    return site.engine.run(site.prompt)


def test_a_second_engine_restores_through_a_peer(site):
    def compute_on_a(seed):
        prompt = site.new_prompt(seed, PREFIX_TOKENS)
        with saving(site.a):
            cold = site.engine_a.run(prompt)
        assert cold["cached"] == 0
        return prompt, cold["tokens"]

    site.prompt, site.tokens = share_through_a_peer(site.b, compute_on_a, site.engine.run)


def test_the_manager_copies_straight_to_the_host_pool(site):
    """The manager maps the pool, which is at least twice the device's 90 MiB, and no staging."""
    maps = Path(f"/proc/{site.b.pid}/maps").read_text().splitlines()
    ranges = [line.split()[0].split("-") for line in maps if "orbitkv-engine" in line]
    (size,) = (int(end, 16) - int(start, 16) for start, end in ranges)
    assert size >= 180 << 20


def test_a_dead_manager_is_a_miss_and_a_new_one_is_used(site):
    site.b.kill()
    assert run_afresh(site) == {"cached": 0, "tokens": site.tokens}
    site.engine.flush()
    site.b = standalone_in_place_of(site.kv, site.b)
    with saving(site.b):
        assert run_afresh(site) == {"cached": 0, "tokens": site.tokens}
    assert run_afresh(site) == {"cached": PREFIX_TOKENS, "tokens": site.tokens}


def test_nothing_is_shared_after_a_weight_update(site):
    site.engine.flush()
    before = [site.b.metric(name) for name in (SAVED, LOADED)]
    site.engine.update(model())
    assert run_afresh(site) == {"cached": 0, "tokens": site.tokens}
    site.engine.run(site.new_prompt(2, 64))
    site.engine.flush()
    assert [site.b.metric(name) for name in (SAVED, LOADED)] == before
