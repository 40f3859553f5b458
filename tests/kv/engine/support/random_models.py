"""The tiny models, made smaller still for the random test, which runs them for many steps."""

from pathlib import Path
from unittest import mock

import tiny_models
from kinds import IMAGE
from safetensors.torch import load_file, save_file

SMALLER = {"num_hidden_layers": 2, "intermediate_size": 64}


def make(kind, parent):
    """Returns the folder of the model, which keeps one layer of each type."""
    kinds = {name: (config, _cut(own)) for name, (config, own) in tiny_models.KINDS.items()}
    if not Path(parent, kind).exists():
        with mock.patch.dict(tiny_models.BASE, SMALLER), mock.patch.dict(tiny_models.KINDS, kinds):
            _fix_routing(tiny_models.make(kind, parent) / "model.safetensors")
    return str(Path(parent, kind))


def _cut(settings):
    settings = dict(settings)
    if "layer_types" in settings:
        settings["layer_types"] = settings["layer_types"][-2:]
    if "hybrid_override_pattern" in settings:
        settings["hybrid_override_pattern"] = "M*"
    if "attention_chunk_size" in settings:
        settings |= {"attention_chunk_size": 128, "no_rope_layers": [1, 0]}
    return settings


def _fix_routing(path):
    """All tokens get the same experts. Otherwise a rounding error could select another one."""
    weights = {name: weight.clone() for name, weight in load_file(path).items()}
    for name, weight in weights.items():
        if name.endswith((".gate.weight", ".router.weight")):
            weight.zero_()
        if name.endswith("lm_head.weight"):  # No reply may have the placeholder of a picture.
            weight[IMAGE:] = 0
    save_file(weights, path)
