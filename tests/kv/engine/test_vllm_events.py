"""The manager's KV events, decoded by vLLM, say the same as the engine's own."""

import zmq
from engines import Engine, private_network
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
            return len(theirs.blocks(TOPIC, "BlockStored")) == 4

        wait_for(replayed, "the engine's events")

        events, expected = decoded(ours), chains(decoded(theirs))
        assert events[0] == {"type": "AllBlocksCleared"}
        assert {event["medium"] for event in events[1:]} == {"CPU"}
        *plain, salted = expected
        assert chains(events) == {**expected, salted: (None, [])}
        assert [t for block in plain for t in expected[block][1]] == prompt + result["tokens"][:4]
        removed = [h for e in events if e["type"] == "BlockRemoved" for h in e["block_hashes"]]
        assert sorted(removed) == sorted(expected)
