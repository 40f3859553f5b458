"""Cases of traffic_driver.py for test_vllm_operation.py."""

import os
import sys
from pathlib import Path

from engines import tokens
from kvharness import Deployment, wait_for

PROMPT = tokens(1, 300)


def external_reset(engine, before, folder):
    """The hits after a plain reset, after an external one, and the next time."""

    def hit():
        engine.forget()
        return engine.ask(PROMPT)["cached"]

    engine.ask(PROMPT)
    hits = [hit()]
    engine.forget()
    if before == "reload":
        engine.reload(0)  # the same weights
    elif before == "load_adapter":
        engine.write_adapter(folder, 1)
        engine.load_adapter("tuned", 1, folder)
    elif before:
        getattr(engine, before)()
    has_succeeded = engine.reset(connector=True)
    engine.resume()
    return {"reset": has_succeeded, "hits": [*hits, hit(), hit()]}


def reset_without_a_manager(engine):
    """The results of an external reset and of a plain one. A pause must not raise."""
    results = [engine.reset(connector=True), engine.reset()]
    engine.pause()
    return results


def late_manager(engine, socket):
    """The metric without a manager, once its socket exists, and when it has stopped."""
    print("The engine has started", file=sys.stderr, flush=True)

    def state():
        engine.ask(tokens(2, 40))
        return engine.metric("orbitkv_connected")

    states = [state()]
    with Deployment(Path(socket).parent, logs=False) as kv:
        os.symlink(kv.manager().socket, socket)
        wait_for(lambda: state() == 1, "the connection")
        states.append(state())
    wait_for(lambda: state() == 0, "the loss")
    return [*states, state()]
