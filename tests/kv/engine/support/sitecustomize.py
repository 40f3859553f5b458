"""Python imports this in every process that tools/engines starts.

An engine imports millions of objects that live to its end. Collecting garbage among them would take
a third of its start, so the objects that exist after a burst of imports are left out.
"""

import atexit
import gc
import sys

BURST_MODULES = 100
frozen_modules = 0


def freeze_after_imports(phase, info):
    global frozen_modules
    if phase == "start" and len(sys.modules) >= frozen_modules + BURST_MODULES:
        frozen_modules = len(sys.modules)
        gc.freeze()


def before_exit():
    gc.callbacks.remove(freeze_after_imports)
    if "triton" in sys.modules:  # It would report each object that is left as a leak.
        gc.unfreeze()
    else:
        gc.freeze()


gc.set_threshold(50_000)
gc.callbacks.append(freeze_after_imports)
atexit.register(before_exit)
