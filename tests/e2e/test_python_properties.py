"""Properties of the Python client's batches, on inputs that Hypothesis generates."""

import contextlib
import itertools
import time

import pytest
from properties import examples, given, st
from test_python_client import PATIENT, address, ocache

KIB = 1 << 10
NAMES = st.text(st.sampled_from("ab\0é\U0001f600"), min_size=1, max_size=3)
# Two of the large ones do not fit in one batch, and the largest fits in none.
SIZES = st.sampled_from([0, 1, 100, 5000, 300 * KIB, 600 * KIB])
VALUES = st.builds(lambda byte, size: bytes([byte]) * size, st.integers(0, 255), SIZES)
STEPS = st.one_of(
    st.tuples(st.sampled_from(["put", "add"]), st.dictionaries(NAMES, VALUES, max_size=6)),
    st.tuples(st.sampled_from(["get", "delete"]), st.lists(NAMES, max_size=8)),
)
prefixes = (f"property/{number}/" for number in itertools.count())


def add(cache, model, values):
    present = [key for key in values if key in model]
    with pytest.raises(ocache.BatchError) if present else contextlib.nullcontext() as raised:
        cache.put_many(values, if_absent=True)
    if present:
        assert list(raised.value.errors) == present
        assert list(raised.value.versions) == [key for key in values if key not in model]
    model.update(values | model)


def test_batches_behave_like_a_dict(node):
    @examples(30)
    @given(st.lists(STEPS, max_size=6))
    def check(steps):
        prefix, model = next(prefixes), {}
        for verb, given_keys in steps:
            keys = [prefix + name for name in given_keys]
            if verb == "get":
                expected = {key: model.get(key) for key in keys}
                assert list(cache.get_many(keys).items()) == list(expected.items())
            elif verb == "delete":
                cache.delete_many(keys)
                model = {key: value for key, value in model.items() if key not in keys}
            elif verb == "add":
                add(cache, model, dict(zip(keys, given_keys.values(), strict=True)))
            else:
                values = dict(zip(keys, given_keys.values(), strict=True))
                versions = cache.put_many(values)
                assert list(versions.items()) == [(key, cache.stat(key).version) for key in keys]
                model |= values
        assert list(cache.keys(prefix)) == sorted(model, key=str.encode)
        assert cache.get_many(model) == model
        cache.delete_prefix(prefix)

    with ocache.Client(address(node), timeout=PATIENT) as cache:
        check()


def test_every_key_is_in_one_batch_of_its_owner_and_within_the_limits():
    """Independent addresses have owners without any node running, and nothing is sent."""

    @examples(30)
    @given(st.integers(1, 3), st.sampled_from([0, 1, 7, 1000, 1001, 3500]), st.lists(SIZES))
    def check(nodes, count, sizes):
        addresses = [f"127.0.0.1:{port}" for port in range(1, nodes + 1)]
        config = ocache._arguments.config(addresses, True, False, None)
        session = ocache._call.Session(config, None)
        session._handle = session._new(ocache._native.MODE_SIMPLE, time.monotonic() + PATIENT)
        keys = ocache._batches.Keys(map(str, range(count)))
        values = [bytes(size) for size in [*sizes, *[0] * count][:count]]
        batches = [batch.indexes for batch in keys.split(session, values)]
        session.close()
        assert sorted(itertools.chain(*batches)) == list(range(count))
        weights = [len(name) + len(value) for name, value in zip(keys.names, values, strict=True)]
        owners = [fnv1a(name.encode()) % nodes for name in keys.names]
        for batch, following in itertools.zip_longest(batches, batches[1:]):
            weight = sum(weights[index] for index in batch)
            assert len({owners[index] for index in batch}) == 1
            assert len(batch) == 1 or (len(batch) <= 1000 and weight <= 512 * KIB)
            if following and owners[following[0]] == owners[batch[0]]:
                assert len(batch) == 1000 or weight + weights[following[0]] > 512 * KIB

    check()


def fnv1a(data):
    value = 2166136261
    for byte in data:
        value = (value ^ byte) * 16777619 % 2**32
    return value
