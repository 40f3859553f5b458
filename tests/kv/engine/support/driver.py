"""What the engines' drivers share: one JSON call per line on standard input, one reply each."""

import json
import os
import random
import sys


def prompt(tokenizer, seed, length):
    """`length` tokens of facts, then a question whose answer depends on the first block."""
    rng = random.Random(seed)
    kinds = ["amber", "birch", "cedar", "flint", "ivory", "jade", "kelp", "lotus"]
    facts = " ".join(
        f"Box {i} holds {rng.randrange(10, 99)} {rng.choice(kinds)} beads."
        for i in range(length // 6)
    )
    code = str(rng.randrange(10**11, 10**12))
    prefix = tokenizer.encode(f"The secret code is {code}. {facts}")[:length]
    return prefix + tokenizer.encode(f". The secret code is {code[:2]}")


def envelope(action):
    """The kv_hints for one action on the retention "chat", or None."""
    return action and {
        "protocol_version": "0.1",
        "message_id": str(random.random()),
        "actions": [
            {
                "action_id": "1",
                "action_type": action,
                "action_version": "1.0",
                "payload": {"lease_id": "chat", "ttl_s": 3600},
            }
        ],
    }


def serve(make_driver):
    # Engines log to standard output.
    with os.fdopen(os.dup(1), "w") as replies:
        os.dup2(2, 1)
        driver = make_driver(json.loads(sys.argv[1]))
        for line in sys.stdin:
            method, args, kwargs = json.loads(line)
            print(json.dumps(getattr(driver, method)(*args, **kwargs)), file=replies, flush=True)
