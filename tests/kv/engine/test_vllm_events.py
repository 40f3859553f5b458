"""The KV events of the manager and of the connector say the same as the engine's own."""

import kinds
import pytest
import zmq
from engines import Engine, private_network, tokens
from kvevents import ON, Subscriber, chains, open_socket, replay
from kvharness import Deployment, wait_for
from kvpeers import empty_pool

TOPIC = "kv@10.0.0.7:8000@model"


def test_the_managers_events_match_the_engines(tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        manager = kv.manager(*ON, "--pool-size=128mb")
        ours, theirs = Subscriber(kv, manager, topic="kv@"), Subscriber(kv)
        config = {"enable_kv_cache_events": True, "publisher": "zmq", "topic": TOPIC}
        config |= {name: f"ipc://{kv.sockets / name}" for name in ("endpoint", "replay_endpoint")}
        options = {"kv_events_config": config, "max_num_batched_tokens": 200}
        engine = kv.own(Engine(tmp_path / "vllm.log", manager.socket, **options))

        def decoded(subscriber):
            return engine.call("decode_events", [m[2].hex() for m in subscriber.messages])

        # The third block ends with generated tokens.
        prompt = engine.call("prompt", 1, 380)[:380]
        (result,) = engine.generate(prompt)
        engine.generate(prompt[:130], salt="private")
        engine.call("drain")
        empty_pool(manager)
        ours.until(lambda: len(ours.blocks(TOPIC, "BlockRemoved")) == 4)
        dealer = open_socket(kv, zmq.DEALER)
        dealer.connect(config["replay_endpoint"])

        def replayed():
            theirs.messages = replay(dealer, 0)
            return len(theirs.blocks(TOPIC, "BlockStored")) == 8

        wait_for(replayed, "the engine's events")

        events, expected = decoded(ours), chains(e for e in decoded(theirs) if e["medium"] == "GPU")
        assert events[0] == {"type": "AllBlocksCleared"}
        assert {event["medium"] for event in events[1:]} == {"CPU"}
        *plain, salted = expected
        assert chains(events) == {**expected, salted: (None, [])}
        assert [t for block in plain for t in expected[block][1]] == prompt + result["tokens"][:4]
        removed = [h for e in events if e["type"] == "BlockRemoved" for h in e["block_hashes"]]
        assert sorted(removed) == sorted(expected)


def descriptions(events, medium):
    """All that a router hashes, for each block of full attention."""
    found = {}
    for event in events:
        if event["type"] != "BlockStored" or event["medium"] != medium:
            continue
        if event.get("kv_cache_spec_kind", "full_attention") != "full_attention":
            continue
        for i, (block, link) in enumerate(chains([event]).items()):
            lists = (event.get(name) for name in ("extra_keys", "lookahead_token_ids"))
            found[block] = (link, event["lora_name"], [each and each[i] for each in lists])
    return found


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("dense", {"enable_lora": True}),
        ("gemma3", {"environment": "vllm-0.33.0"}),
        ("eagle", {}),
        ("context_heads", {"block_size": 16}),
        ("images", {"image_at": 80, "extra": {"orbitkv.share_multimodal": True}}),
        ("dense", {"extra": {"orbitkv.share": "engines"}, "env": {"CPU_GPU_ORDER": "1"}}),
    ],
)
def test_the_connectors_events_match_the_engines(tmp_path, kind, options):
    with private_network(), Deployment(tmp_path) as kv:
        config = {"enable_kv_cache_events": True, "publisher": "zmq", "topic": TOPIC}
        config |= {name: f"ipc://{kv.sockets / name}" for name in ("endpoint", "replay_endpoint")}
        engine = kinds.start(kv, kind, kv.manager(), kv_events_config=config, **options)
        variants = [{}, {"salt": "private"}]
        if "enable_lora" in options:
            engine.call("write_adapter", str(tmp_path / "adapter"), 1)
            variants.append({"lora": ["adapter", 1, str(tmp_path / "adapter")]})
        for variant in variants:
            for length in 150, 200:
                engine.generate(tokens(1, 200)[:length], max_tokens=1, **variant)
                engine.call("drain")
        dealer, stream = open_socket(kv, zmq.DEALER), Subscriber(kv)
        dealer.connect(config["replay_endpoint"])

        def replayed():
            stream.messages = replay(dealer, 0)
            return len(descriptions(stream.events(TOPIC), "CPU")) == 6 * len(variants)

        wait_for(replayed, "the connector's events")
        events = stream.events(TOPIC)
        assert descriptions(events, "CPU") == descriptions(events, "GPU")


def test_the_benchmark_can_time_the_events_and_turn_them_off(tmp_path):
    with private_network(), Deployment(tmp_path) as kv:
        config = {"enable_kv_cache_events": True, "publisher": "zmq", "topic": TOPIC}
        config["endpoint"] = f"ipc://{kv.sockets / 'endpoint'}"
        engine = kinds.start(kv, "dense", kv.manager(), kv_events_config=config)
        runs = [engine.call("serve_with_events", [[tokens(n, 70), 1]], n == 0) for n in range(2)]
        assert [run["blocks"] for run in runs] == [2, 0]
