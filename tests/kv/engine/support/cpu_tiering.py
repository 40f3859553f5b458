"""Lets vLLM's OffloadingConnector run on a CPU, for tests and the demo.

Only the copy between device and host is replaced. It takes one block per chunk.
"""

import ctypes
import time

from vllm.v1.kv_offload.base import OffloadingWorker, TransferResult
from vllm.v1.kv_offload.cpu.shared_offload_region import REGION_SEGMENTS, SharedOffloadRegion
from vllm.v1.kv_offload.cpu.spec import CPUOffloadingSpec
from vllm.v1.kv_offload.tiering.spec import TieringOffloadingSpec


class CopyWorker(OffloadingWorker):
    stored_bytes = 0

    def __init__(self, kv_caches, region):
        self.region, self.results, self.groups = region, [], kv_caches.group_data_refs
        self.layers = [region.create_next_worker_view(t.page_size_bytes) for t in kv_caches.tensors]

    def copy(self, job_id, device, host, load):
        start_s = time.perf_counter()
        chunks, pieces = host.block_ids.tolist(), []
        for refs, count in zip(self.groups, device.group_block_counts, strict=True):
            mine, chunks = chunks[:count], chunks[count:]
            pieces += [self.layers[ref.tensor_idx][c].data_ptr() for ref in refs for c in mine]
        for block, size, piece in zip(
            device.ptrs.tolist(), device.sizes.tolist(), pieces, strict=True
        ):
            ctypes.memmove(*((block, piece) if load else (piece, block)), size)
        seconds = time.perf_counter() - start_s
        self.results.append(TransferResult(job_id, True, int(device.sizes.sum()), seconds))
        return True

    def submit_store(self, job_id, src, dst):
        CopyWorker.stored_bytes += int(src.sizes.sum())
        return self.copy(job_id, src, dst, load=False)

    def submit_load(self, job_id, src, dst, expedited=False):
        return self.copy(job_id, dst, src, load=True)

    def get_finished(self):
        results, self.results = self.results, []
        return results

    def wait(self, job_ids):
        """Every copy has ended when it is submitted."""

    make_compute_wait = wait

    def shutdown(self):
        self.layers.clear()
        self.region.cleanup()


class CpuTieringSpec(TieringOffloadingSpec):
    def get_worker(self, kv_caches):
        assert self.blocks_per_chunk == 1
        region = SharedOffloadRegion(
            engine_id=self._engine_id,
            num_chunks=self.num_chunks,
            rank=0,
            kv_bytes_per_chunk=self.kv_bytes_per_chunk,
            cpu_page_size=self.cpu_page_size_per_worker,
            num_segments=REGION_SEGMENTS,
        )
        return CopyWorker(kv_caches, region)


class IdleWorker(CopyWorker):
    def __init__(self):
        self.results = []

    def copy(self, job_id, device, host, load):
        self.results.append(TransferResult(job_id, True, 1, 1.0))
        return True

    def shutdown(self):
        pass


class HitsOnlySpec(CPUOffloadingSpec):
    """Shows where vLLM's offloading would hit, with any number of ranks. It copies nothing."""

    def get_worker(self, kv_caches):
        return IdleWorker()
