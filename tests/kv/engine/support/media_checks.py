"""Checks the connector's names of media items, on vLLM's classes and without a model."""

import copy
import dataclasses
import random
import weakref
from types import SimpleNamespace
from unittest import mock

import torch
from vllm.lora.request import LoRARequest
from vllm.multimodal import inputs
from vllm.multimodal.hasher import MultiModalHasher
from vllm.sampling_params import SamplingParams
from vllm.utils.hashing import sha256
from vllm.v1.core.kv_cache_utils import get_request_block_hasher, init_none_hash
from vllm.v1.request import Request

from orbitkv.vllm._internals.media import _renamed, rename_media
from orbitkv.vllm._internals.media_hashes import MediaHashes

PIXELS = torch.arange(12.0)


def item(tensor=PIXELS, modality="image", name="photo", field="pixels", **place):
    data = {field: inputs.MultiModalFieldElem(tensor, inputs.MultiModalBatchedField())}
    position = inputs.PlaceholderRange(**{"offset": 0, "length": 2, **place})
    return inputs.MultiModalFeatureSpec(inputs.MultiModalKwargsItem(data), modality, name, position)


def name_of(*items, encoder="encoder"):
    return next(_renamed(items, encoder, MediaHashes("blake3"))).identifier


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


class Core:
    """The part of vLLM's EngineCore that makes requests. Each adapter has its own encoder."""

    def __init__(self):
        media = SimpleNamespace(mm_hasher_algorithm="blake3")
        self.vllm_config = SimpleNamespace(model_config=SimpleNamespace(multimodal_config=media))
        init_none_hash(sha256)
        rename_media(self, lambda lora: f"encoder {lora and lora.lora_int_id}")

    def preprocess_add_request(self, items, lora):
        hasher = get_request_block_hasher(32, sha256)
        fields = {"mm_features": items, "lora_request": lora, "block_hasher": hasher}
        return Request("r", [1] * 32, SamplingParams(), None, **fields), 0

    def key(self, items, adapter=1):
        """vLLM's own hash does not tell the adapters apart, since they have one name and path."""
        request, _ = self.preprocess_add_request(items, LoRARequest("tuned", adapter, "/tuned"))
        return request.mm_features[0].identifier, request.block_hashes[0]


def random_run(rng):
    """Items that share their tokens. Each has several tensors, one of them in a list."""
    run = []
    for _ in range(rng.randint(1, 3)):
        mask = torch.tensor([rng.random() < 0.5 for _ in range(8)])
        run.append(item([torch.rand(4)], rng.choice(["audio", "video"]), length=8, is_embed=mask))
        for name in rng.sample("abcxyz", rng.randint(1, 4)):
            tensor = torch.rand(2, rng.randint(1, 50)).to(rng.choice([torch.half, torch.bfloat16]))
            field = inputs.MultiModalFlatField(slices=[slice(2)])
            run[-1].data[name] = inputs.MultiModalFieldElem(tensor, field)
    return run


def change_item(each, is_first, rng):
    """Changes one input after another in the same objects, and yields the name of each."""
    each.modality = "image"
    yield "modality"
    places = {"is_embed": ~each.mm_position.is_embed, "length": 9}
    for name, value in (places if is_first else {**places, "offset": 1}).items():
        each.mm_position = dataclasses.replace(each.mm_position, **{name: value})
        yield name
    each.data["pixels"].data[0] = torch.rand(4)
    yield "a tensor in a list"
    for name in sorted(each.data.keys() - {"pixels"}):
        element = each.data[name]
        element.data = element.data + 1
        yield "values"
        element.data.view(torch.int16).view(-1)[rng.randrange(element.data.numel())] ^= 1
        yield "one bit, in place"
        element.data = element.data.flatten()
        yield "shape"
        element.data = element.data.view(torch.int16)
        yield "type"
        for setting, value in ("dim", 1), ("keep_on_cpu", True):
            element.field = dataclasses.replace(element.field, **{setting: value})
            yield setting
        element.field = inputs.MultiModalBatchedField(keep_on_cpu=True)
        yield "batching"
        each.data[f"{name}2"] = each.data.pop(name)
        yield "the tensor's name"


def check_each_input():
    core = Core()
    for seed in range(12):
        torch.manual_seed(seed)
        rng = random.Random(seed)
        run = random_run(rng)
        seen = {*core.key(run), *core.key(run, adapter=2)}
        assert len(seen) == 4, f"seed {seed}: the key ignores the adapter"
        for each in reversed(run):
            for changed in change_item(each, each is run[0], rng):
                key = core.key(run)
                assert seen.isdisjoint(key), f"seed {seed}: the key ignores {changed}"
                assert key == core.key(copy.deepcopy(run)), f"seed {seed}: stale after {changed}"
                seen.update(key)


def check_hashing_once():
    """As from vLLM's processor cache, each request has the same data, but its own placeholder."""
    core, cached, keys = Core(), item(is_embed=torch.tensor([True, False])), []
    serialize = MultiModalHasher.serialize_item
    with mock.patch.object(MultiModalHasher, "serialize_item", wraps=serialize) as calls:
        for adapter in 1, 2, 1, 2:
            own = dataclasses.replace(cached, mm_position=copy.deepcopy(cached.mm_position))
            keys.append(core.key([own], adapter))
    assert sum(call.args[0] is PIXELS for call in calls.call_args_list) == 1
    assert keys[:2] == keys[2:] and set(keys[0]).isdisjoint(keys[1])

    embeddings = item(PIXELS.clone(), field="image_embeds")
    before = core.key([embeddings])
    embeddings.data["image_embeds"].data.numpy()[0] = 7  # PyTorch does not count this write.
    assert core.key([embeddings]) != before


def check_eviction():
    """Python gives a freed object's id to the next one."""
    hashes, seen = MediaHashes("blake3"), set()
    for number in range(50):
        evicted = item(PIXELS + number)
        seen.add(hashes.contents([evicted]))
        tensor = weakref.ref(evicted.data["pixels"].data)
        del evicted
        assert tensor() is None and not hashes._known
    assert len(seen) == 50
