"""A server for each name of SGLang that the HiCache backend uses, with that name changed."""

import pytest
from engines import tiny_model, tokens
from kvharness import Deployment
from sglang_engines import NEWER
from sglang_renames import private_names
from sglang_servers import ADMIN, Server, recommended

pytestmark = pytest.mark.alone

# Without one of these, the engine says why it caches nothing.
_NEEDED = """
    EnvField HookRegistry HookType MHATokenToKVPoolHost RadixKey Scheduler envs extra_key
    get_server_args get_storage_hash_str get_world_group is_fully_idle page_size
    process_model_config rid runtime_context
"""
NEEDED = _NEEDED.split()
PROMPT = tokens("renames", 140)


@pytest.fixture(scope="module")
def site(sglang_launcher, tmp_path_factory):
    """The manager, a model with other weights, and the replies of both models."""
    with Deployment(tmp_path_factory.mktemp("renames")) as kv:
        other = sglang_launcher.call(
            "write_model", tiny_model("qwen3"), str(kv.directory / "other")
        )
        server = Server(sglang_launcher, kv, ADMIN)
        before = server.generate(PROMPT, 1)
        server.flush()  # SGLang counts as busy for a step after its reply.
        server.update(other)
        after = server.generate(PROMPT, 1)
        server.stop()
        assert not before.matches(after)
        yield kv, kv.manager(), other, before, after


def test_nine_in_ten_still_hit():
    names = private_names()
    assert set(NEEDED) < set(names) and len(NEEDED) <= len(names) / 10


@pytest.mark.parametrize("name", private_names())
def test_it_hits_or_says_why_not(sglang_launcher, site, name):
    kv, manager, other, before, after = site
    change = NEWER + f"import sglang_renames; sglang_renames.rename({name!r})"
    flags = recommended(manager, **{"orbitkv.cache_scope": name}) | ADMIN
    server = Server(sglang_launcher, kv, flags, {"CHANGE_OF_SGLANG": change})
    try:
        server.generate(PROMPT, 1)
        server.flush()
        again = server.generate(PROMPT, 1)
        server.flush()  # SGLang refuses an update's flush during a save, or just after a reply.
        server.update(other)
        assert again.matches(before) and server.generate(PROMPT, 1).matches(after)
    finally:
        server.stop()
    assert again.loaded == (0 if name in NEEDED else 128)
    if name in NEEDED:
        said = [
            line for line in server.log().splitlines() if "off mode" in line or "caches no" in line
        ]
        assert name in said[0]
