"""Checks the connector's names of media items, on vLLM's classes and without a model."""

import torch
from vllm.multimodal import inputs

from orbitkv.vllm._internals.media import _renamed

PIXELS = torch.arange(12.0)


def item(tensor=PIXELS, modality="image", name="photo", field="pixels", **place):
    data = {field: inputs.MultiModalFieldElem(tensor, inputs.MultiModalBatchedField())}
    position = inputs.PlaceholderRange(**{"offset": 0, "length": 2, **place})
    return inputs.MultiModalFeatureSpec(inputs.MultiModalKwargsItem(data), modality, name, position)


def name_of(*items, encoder="encoder"):
    return next(_renamed(items, encoder, "blake3")).identifier


def check_names():
    assert name_of(item()) == name_of(item(PIXELS.clone(), name="other", offset=5), item(offset=7))
    tensors = [PIXELS, PIXELS.flip(0), PIXELS.view(3, 4), PIXELS.view(torch.int32), [PIXELS]]
    masks = torch.tensor([[True, False], [False, True]])
    items = [*map(item, tensors), item(PIXELS.bfloat16()), *(item(is_embed=m) for m in masks)]
    items += [item(modality="audio"), item(modality="video"), item(length=3), item(field="embeds")]
    items.append(item())
    items[-1].data["pixels"].field = inputs.MultiModalBatchedField(keep_on_cpu=True)
    names = [*map(name_of, items), name_of(item(), encoder="another")]
    names += [name_of(item(), item(sound, "audio")) for sound in tensors[:2]]  # They overlap.
    assert len(set(names)) == len(names)
    assert all(name.startswith("orbitkv:") for name in names)

    absent, metadata = item(), item()
    absent.data, metadata.is_metadata_only = None, True
    unseen = [*map(name_of, (absent, metadata, item(None), item(PIXELS.to_sparse())))]
    assert {*unseen, name_of(item(), absent), name_of(item(), encoder=None)} == {"unseen:photo"}
    return {}
