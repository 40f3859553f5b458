"""Everyday calls of a Python cache framework: python_caches.py NAME URL.

Each call must have its effect. Some may raise instead, and then their names are printed.
"""

import asyncio
import contextlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis

HOUR = 3600
LARGE = bytes(range(256)) * 4000


@contextlib.contextmanager
def may_be_refused(name):
    try:
        yield
    except redis.ResponseError:
        print(name)


def is_an_hour(seconds):
    return HOUR - 600 < seconds <= HOUR


def counts_up(increment, first):
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(lambda _: increment(), range(200))) == [*range(first, first + 200)]


def expires(read):
    deadline = time.monotonic() + 60
    while read() is not None:
        assert time.monotonic() < deadline
        time.sleep(0.05)


def django_cache(backend, url):
    from django.conf import settings
    from django.core.cache import cache

    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": url}})
    cache.set("brief", 1, 1)
    cache.set("a", {"é": LARGE})
    assert cache.get("a") == {"é": LARGE} and cache.get("none", 5) == 5
    assert not cache.add("a", 1) and cache.add("b", 2) and cache.get_or_set("c", 3) == 3
    assert not cache.set_many({"d": 4, "e": [5]}, HOUR)
    assert cache.get_many(["d", "e", "none"]) == {"d": 4, "e": [5]}
    assert cache.touch("b", HOUR) and cache.touch("b", None) and not cache.touch("none")
    counts_up(lambda: cache.incr("d"), 5)
    assert cache.decr("d", 4) == 200
    with contextlib.suppress(ValueError):
        cache.incr("none")
        raise AssertionError("a missing key was incremented")
    assert not cache.has_key("none")
    cache.set("c", 1, 0)
    assert not cache.has_key("c") and cache.delete("a") and not cache.delete("a")
    cache.delete_many(["b", "none"])
    assert cache.get("b") is None
    expires(lambda: cache.get("brief"))
    return cache


def django(url):
    cache = django_cache("django.core.cache.backends.redis.RedisCache", url)
    assert cache.incr_version("e") == 2 and cache.get("e", version=2) == [5]
    cache.clear()
    assert cache.get("d") is None


def django_redis(url):
    cache = django_cache("django_redis.cache.RedisCache", url)
    assert is_an_hour(cache.ttl("d")) and cache.persist("d") and cache.ttl("d") is None
    counts_up(lambda: cache.incr("new", ignore_key_check=True), 1)
    cache.set("real", 0.5)
    assert cache.incr("real") == 1.5
    cache.set_many({f"page{i}": i for i in range(300)})
    assert len(cache.keys("page*")) == len(set(cache.iter_keys("page*"))) == 300
    assert cache.delete_pattern("page*") == 300 and cache.keys("page*") == []
    with cache.lock("lock", timeout=HOUR):
        assert cache.has_key("lock")
    assert not cache.has_key("lock")
    with may_be_refused("sadd"):
        assert cache.sadd("set", 1) == 1
    cache.clear()
    assert cache.get("d") is None


def flask_caching(url):
    import flask
    from flask_caching import Cache

    app, calls = flask.Flask("test"), []
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})

    @app.route("/")
    @cache.cached()
    def page():
        calls.append("page")
        return "page"

    @cache.memoize()
    def double(n):
        calls.append(n)
        return 2 * n

    assert [app.test_client().get("/").text for _ in range(2)] == ["page"] * 2
    assert double(1) == double(1) == 2
    cache.delete_memoized(double)
    assert double(1) == 2 and calls == ["page", 1, 1]
    assert cache.set("a", LARGE) and not cache.add("a", 1) and cache.add("b", 2)
    assert cache.set_many({"c": 3, "d": 4}) == ["c", "d"]
    assert cache.get_many("a", "c", "none") == [LARGE, 3, None]
    counts_up(lambda: cache.cache.inc("n"), 1)
    assert cache.cache.dec("n") == 199
    cache.delete_many("a", "b")
    assert not cache.has("a") and cache.delete("c") and cache.has("d")
    assert cache.clear() and not cache.has("d")


def dogpile(url):
    from dogpile.cache import make_region
    from dogpile.cache.api import NO_VALUE

    for options in ({}, {"redis_expiration_time": HOUR}):
        region = make_region().configure("dogpile.cache.redis", arguments={"url": url, **options})
        assert [region.get_or_create("a", lambda v=v: v) for v in (LARGE, 1)] == [LARGE] * 2
        region.set_multi({"b": 2, "c": 3})
        assert region.get_multi(["b", "none", "c"]) == [2, NO_VALUE, 3]
        assert region.get_or_create_multi(["b", "d"], lambda *keys: keys) == [2, "d"]
        region.delete("a")
        region.delete_multi(["b", "c", "d"])
        assert region.get_multi(["a", "b", "c", "d"]) == [NO_VALUE] * 4
    options = {"url": url, "distributed_lock": True, "thread_local_lock": False}
    region = make_region().configure("dogpile.cache.redis", arguments=options)
    assert region.get_or_create("locked", lambda: 1) == 1


async def use_aiocache(url):
    from aiocache import Cache
    from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock

    async with Cache.from_url(url) as cache:
        cache.timeout = 120
        assert await cache.set("a", {"x": 1}) and await cache.get("a") == {"x": 1}
        assert await cache.add("b", 2, ttl=0.5 + HOUR) and await cache.exists("b")
        with contextlib.suppress(ValueError):
            await cache.add("b", 3)
        assert await cache.multi_set([("c", 3), ("d", 4)], ttl=HOUR)
        assert await cache.multi_get(["b", "c", "none"]) == [2, 3, None]
        assert is_an_hour(await cache.raw("ttl", "c")) and await cache.expire("c", 0)
        sums = await asyncio.gather(*(cache.increment("n") for _ in range(50)))
        assert sorted(sums) == [*range(1, 51)]
        assert await cache.set("e", 5, namespace="space:") and await cache.clear(namespace="space")
        assert await cache.get("e", namespace="space:") is None and await cache.delete("a") == 1
        async with RedLock(cache, "b", lease=HOUR):
            assert await cache.exists("b-lock")
        assert not await cache.exists("b-lock")
        async with OptimisticLock(cache, "b") as lock:
            assert await lock.cas(7, ttl=HOUR)
            with contextlib.suppress(OptimisticLockError):
                await lock.cas(8)
                raise AssertionError("a changed value was replaced")
        assert await cache.get("b") == 7 and is_an_hour(await cache.raw("ttl", "b"))
        assert await cache.clear() and not await cache.exists("d")


def aiocache(url):
    asyncio.run(use_aiocache(url))


def redis_py(url):
    r = redis.Redis.from_url(url)
    assert r.pipeline().set("a", LARGE, ex=HOUR).incr("n").get("a").execute() == [True, 1, LARGE]
    assert r.set("a", 1, keepttl=True, get=True) == LARGE and is_an_hour(r.ttl("a"))
    counts_up(lambda: r.incr("a"), 2)
    assert r.incrbyfloat("a", 0.5) == 201.5 and is_an_hour(r.ttl("a"))
    assert r.getex("a", persist=True) == b"201.5" and r.ttl("a") == -1
    assert r.mset({b"\xff": 1, "": 2}) and r.getdel(b"\xff") == b"1"
    assert sorted(r.keys()) == sorted(r.scan_iter()) == [b"", b"a", b"n"]
    with r.lock("lock", timeout=HOUR) as lock:
        assert lock.extend(HOUR) and r.ttl("lock") > HOUR
    assert not r.exists("lock")
    assert r.transaction(lambda p: (p.multi(), p.incr("n")), "n") == [2]
    with may_be_refused("msetnx"):
        assert r.msetnx({"x": 1, "y": 2})
    with may_be_refused("hset"):
        assert r.pipeline().set("z", 1).hset("h", "f", 1).execute() == [True, 1]
    assert r.exists("z", "h") != 1
    assert r.flushdb() and r.dbsize() == 0


if __name__ == "__main__":
    globals()[sys.argv[1]](sys.argv[2])
