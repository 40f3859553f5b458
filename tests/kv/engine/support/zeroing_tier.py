"""The control: a tier that zeroes the chunks of the group that the file $ZEROED_GROUP names."""

import os
from pathlib import Path

from vllm.v1.kv_offload.base import get_offload_group_idx

from orbitkv.vllm import tier


class OrbitKVTier(tier.OrbitKVTier):
    def __init__(self, *args, **given):
        super().__init__(*args, **given)
        restore, size = self._store.restore, self.block_size_bytes

        def restore_and_zero(keys, layout, chunk_ids):
            done = restore(keys, layout, chunk_ids)
            group = Path(os.environ["ZEROED_GROUP"]).read_text()
            with self._primary_kv_view.cast("B") as chunks:
                for key, chunk in zip(keys, chunk_ids, strict=True):
                    if str(get_offload_group_idx(key)) == group:
                        chunks[chunk * size : (chunk + 1) * size] = bytes(size)
            return done

        self._store.restore = restore_and_zero
