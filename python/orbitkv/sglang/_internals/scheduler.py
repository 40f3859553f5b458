"""What is read from SGLang's scheduler, which a storage backend is not given."""

from __future__ import annotations

import operator
import time
from typing import Any

from sglang.srt import runtime_context

from .._advice import HiCacheSettings
from .registry import lacks

_NAMES = (
    # The models, for their checksums and the layers of portable blocks. Passing them to the
    # backend would replace these.
    "tp_worker.model_runner",
    "weight_updater.tp_worker.weight_update_runners",
    # Whether the weights are complete. An event for that would replace these.
    "weight_updater._session",
    "weight_updater.offload_tags",
    # Whether KV of older weights may remain. A weight version on each save would replace this.
    "forward_ct",
)


class SchedulerView:
    """It is made when the scheduler's constructor begins, which later makes the backend."""

    def __init__(self, scheduler: Any) -> None:
        self.scheduler = scheduler
        self.began_ns = time.time_ns()

    def model_runner(self) -> Any:
        """None if there is none. Only this and the next two methods work during the constructor."""
        worker = getattr(self.scheduler, "tp_worker", None)
        return getattr(worker, "model_runner", None)

    def target_models(self) -> list[Any]:
        runner = self.model_runner()
        return [] if runner is None else [runner.model]

    def lora_manager(self) -> Any:
        return self.model_runner().lora_manager

    def why_unsupported(self) -> str | None:
        """Returns why storage must stay off, as it must if the methods below cannot work."""
        if runtime_context.get_context().config_leaf("forward_hooks"):
            return "no cache key can cover what the functions of --forward-hooks do to the KV"
        return self.missing_names()

    def missing_names(self) -> str | None:
        missing = []
        for name in _NAMES:
            try:
                operator.attrgetter(name)(self.scheduler)
            except AttributeError:
                missing.append(f"Scheduler.{name}")
        if not missing and not hasattr(self.scheduler.weight_updater, self._draft_name()):
            missing.append(f"Scheduler.weight_updater.{self._draft_name()}")
        if missing:
            return lacks(missing)
        return None

    def models(self) -> list[Any]:
        """The target and then its drafts. Stored keys depend on this order."""
        updater = self.scheduler.weight_updater
        runners = list(updater.tp_worker.weight_update_runners())
        if (draft := getattr(updater, self._draft_name())) is not None:
            runners += draft.weight_update_runners()
        return [runner.model for _role, runner in runners]

    def _draft_name(self) -> str:
        updater = self.scheduler.weight_updater
        if hasattr(updater, "draft_worker") and not hasattr(updater, "spec_worker"):
            return "draft_worker"  # SGLang 1.0.1
        return "spec_worker"

    def has_update_session(self) -> bool:
        return self.scheduler.weight_updater._session is not None

    def has_released_weights(self) -> bool:
        return "weights" in self.scheduler.weight_updater.offload_tags

    def forward_passes(self) -> int:
        return int(self.scheduler.forward_ct)


def hicache_settings(scheduler: Any) -> HiCacheSettings:
    """Passing the resolved settings to the backend would replace this."""
    tree = scheduler.tree_cache
    return HiCacheSettings(
        is_buffer_only=tree.host_memory_mode == "buffer_only",
        is_write_through=tree.cache_controller.write_policy == "write_through",
        prefetch_policy=tree.prefetch_stop_policy,
        prefetch_threshold=tree.prefetch_threshold,
        page_tokens=tree.page_size,
        host_tokens=tree.cache_controller.mem_pool_host.size,
        device_tokens=scheduler.max_total_num_tokens,
        context_tokens=scheduler.model_config.context_len,
    )


def from_control_group(value: object) -> list[Any]:
    """Gathers the values of the ranks that handle a control request in the same step."""
    from sglang.srt.distributed.communication_op import control_request_all_gather_object

    return list(control_request_all_gather_object(value))
