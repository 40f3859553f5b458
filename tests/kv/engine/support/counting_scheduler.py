"""vLLM's scheduler, which also counts its work in the file $OC_COUNTS, for bench/kv/serving."""

import os

import numpy
from vllm.v1.core.sched.async_scheduler import AsyncScheduler
from vllm.v1.core.sched.scheduler import Scheduler

Base = AsyncScheduler if os.environ.get("CPU_ASYNC_SCHEDULING") else Scheduler
PASSES, TOKENS, MOST_BLOCKS = range(3)


class CountingScheduler(Base):
    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.counts = numpy.memmap(os.environ["OC_COUNTS"], numpy.int64)

    def schedule(self, *args, **kwargs):
        step, pool = super().schedule(*args, **kwargs), self.kv_cache_manager.block_pool
        if step.total_num_scheduled_tokens:
            self.counts[PASSES] += 1
            self.counts[TOKENS] += step.total_num_scheduled_tokens
        held = pool.num_gpu_blocks - pool.get_num_free_blocks() - 1  # One is a placeholder.
        self.counts[MOST_BLOCKS] = max(self.counts[MOST_BLOCKS], held)
        return step
