"""The control: a connector that saves zeros for the layer whose number is in $ZEROED_LAYER's file.

The model's own cache stays right, because the layer is put back as soon as the save has ended.
"""

import os
from pathlib import Path

import torch

from orbitkv import Namespace, vllm


class ZeroingConnector(vllm.OrbitKVConnector):
    def register_kv_caches(self, kv_caches):
        super().register_kv_caches(kv_caches)
        layers, start_save = list(kv_caches.values()), Namespace.start_save

        @torch.inference_mode()
        def save_zeros(*args, **kwargs):
            number = Path(os.environ["ZEROED_LAYER"]).read_text()
            if not number:
                return start_save(*args, **kwargs)
            layer = layers[int(number)]
            right = layer.clone()
            layer.zero_()
            operation = start_save(*args, **kwargs)
            operation.wait()
            layer.copy_(right)
            return operation

        Namespace.start_save = save_zeros
