"""Runs seeds of the random test. vLLM is imported once, and each seed gets a forked process."""

import contextlib
import faulthandler
import gc
import importlib
import multiprocessing
import os
import signal
import sys
import tempfile
import traceback

from driver import serve

SEED_DEADLINE_S = 400


class Seeds:
    def __init__(self, options):
        if not options["triton"]:
            hide_triton()
        import torch
        from vllm.model_executor.models import registry
        from vllm.plugins import load_general_plugins

        load_general_plugins()  # The CPU kernels must be in place before the models' imports.
        # vLLM would import itself again in a new process for each kind of model, to keep CUDA out.
        registry._run_in_subprocess = lambda function: function()
        torch.set_flush_denormal(True)

    def run(self, seed, bug=None):
        """Returns counts if the seed passes. Otherwise `failure`, and `wrong` for wrong logits."""
        import random_engine
        from random_plan import Plan

        plan = Plan(seed)
        options = random_engine.options_of(plan, tempfile.gettempdir())
        gc.freeze()
        with tempfile.TemporaryDirectory() as folder:
            result = in_child(lambda: play(plan, options, bug, folder))
        return import_as_child(result)


def import_as_child(result):
    """Later children then find its modules loaded."""
    for name in result.pop("imported", ()):
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    return result


def hide_triton():
    """The environments of older releases have it, and vLLM is many times slower with it."""
    sys.path[:] = [path for path in sys.path if os.path.basename(path) != "triton"]
    os.environ.pop("TRITON_INTERPRET", None)


def play(plan, options, bug, folder):
    import random_bugs
    from kvharness import Deployment
    from random_run import Run, WrongResult

    tempfile.tempdir, modules = folder, set(sys.modules)
    try:
        with Deployment(folder, logs=False) as kv:
            run = Run(plan, options, kv)
            if bug:
                getattr(random_bugs, bug)(run)
            result = run.play()
    except WrongResult as error:
        result = {"failure": str(error), "wrong": True}
    except Exception:
        result = {"failure": traceback.format_exc()}
    return {**result, "imported": [name for name in sys.modules if name not in modules]}


def in_child(function):
    results, sender = multiprocessing.Pipe(duplex=False)
    pid = os.fork()
    if pid == 0:
        try:
            results.close()  # If the driver is killed, sending must fail rather than block.
            faulthandler.dump_traceback_later(SEED_DEADLINE_S - 5)
            sender.send(function())
        except Exception:
            sender.send({"failure": traceback.format_exc()})
        finally:
            os._exit(0)
    sender.close()
    try:
        result = {"failure": f"no result within {SEED_DEADLINE_S} s"}
        if results.poll(SEED_DEADLINE_S):
            result = results.recv()
    except EOFError:
        result = {"failure": "the engine died"}
    finally:
        results.close()
        os.kill(pid, signal.SIGKILL)  # Its manager ends with it.
        usage = os.wait4(pid, 0)[2]
    return {**result, "cpu_s": usage.ru_utime + usage.ru_stime}


if __name__ == "__main__":
    serve(Seeds)
