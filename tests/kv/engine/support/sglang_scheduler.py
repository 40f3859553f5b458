"""A scheduler's state without an engine, as on a pipeline stage, which has no checksums."""

import contextlib
from types import SimpleNamespace
from unittest import mock

from orbitkv.sglang import _weights
from orbitkv.sglang._internals.scheduler import SchedulerView
from orbitkv.sglang._weights import WEIGHTS


@contextlib.contextmanager
def starting_scheduler():
    """The caller attaches its backends, and then calls WEIGHTS.after_start()."""
    worker = SimpleNamespace(model_runner=None, weight_update_runners=list)
    updater = SimpleNamespace(
        tp_worker=worker, draft_worker=None, _session=None, offload_tags=set()
    )
    scheduler = SimpleNamespace(tp_worker=worker, weight_updater=updater, forward_ct=0)
    with (
        mock.patch.dict(vars(WEIGHTS), vars(_weights.WeightWatcher())),
        mock.patch.object(_weights, "from_all_ranks", lambda value: [value, value]),
        mock.patch.object(_weights, "from_control_group", lambda value: [value]),
    ):
        WEIGHTS.scheduler = SchedulerView(scheduler)
        yield scheduler
