"""Checks of the description of a model's code. The argument is an empty folder."""

import functools
import importlib
import os
import shutil
import sys
import threading
import types
import weakref
from pathlib import Path
from unittest import mock

import torch

from orbitkv._identity.code_identity import Code, describe_code, identity_of_ranks
from orbitkv._identity.model_edits import ModelEdits, Writer
from orbitkv._identity.model_parts import Parts

FOLDER = Path(sys.argv[1])
LAYER = """
import torch

class Layer(torch.nn.Module):
    def forward(self, states):
        from {} import FACTOR
        return states * FACTOR
"""
SETTINGS = types.SimpleNamespace(strength=1)
STRENGTH = 1
sys.dont_write_bytecode = True


def layers():
    return torch.nn.Sequential(torch.nn.Identity(), torch.nn.Identity())


def identity(model, is_built_in=True):
    return identity_of_ranks([describe_code([model], is_built_in)], 1)


def installed(files, name):
    """The identity of the Layer in that module, as a new process finds it in a new folder."""
    folder = FOLDER / os.urandom(4).hex()
    for path, source in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(source)
    with mock.patch.object(sys, "path", [str(folder), *sys.path]), mock.patch.dict(sys.modules):
        return identity(importlib.import_module(name).Layer())


def check_sources():
    def module(factor):
        return installed({"own.py": LAYER.format("other"), "other.py": f"FACTOR = {factor}"}, "own")

    def package(factor, *others):
        files = {"own/__init__.py": "", "own/layer.py": LAYER.format("own.deep.other")}
        files |= dict.fromkeys(others, "")
        return installed(files | {"own/deep/other.py": f"FACTOR = {factor}"}, "own.layer")

    def subclass(factor):
        source = LAYER.format("math") + f"class Layer(Layer): factor = {factor}"
        return installed({"own.py": source}, "own")

    assert identity(layers()) == {}
    for each in module, package, subclass:
        assert each(1) == each(1) != each(2)
    assert package(1) == package(1, "own/.ipynb_checkpoints/layer.py", "own/deep/.#other.py")


def check_compilation():
    """After a break of its graph, torch.compile() adds functions to the layer's module."""
    source = LAYER.replace("from {} import FACTOR", "FACTOR = 2; torch._dynamo.graph_break()")
    (FOLDER / "compiled.py").write_text(source)
    importlib.invalidate_caches()
    with mock.patch.object(sys, "path", [str(FOLDER), *sys.path]):
        module = importlib.import_module("compiled")
    layer, names = module.Layer(), set(vars(module))
    before = identity(layer)
    with mock.patch.dict(os.environ, TORCHDYNAMO_DISABLE="0"):
        torch.compile(layer, backend="eager")(torch.ones(1))
    assert any(callable(vars(module)[name]) for name in vars(module).keys() - names)
    assert identity(layer) == before


def check_files_that_change_after_the_import():
    def after_edit(first, second):
        (FOLDER / "edited.py").write_text(LAYER.format(first))
        importlib.invalidate_caches()
        with mock.patch.object(sys, "path", [str(FOLDER)]), mock.patch.dict(sys.modules):
            layer = importlib.import_module("edited").Layer()
            (FOLDER / "edited.py").write_text(LAYER.format(second))
            found = identity(layer)
            importlib.reload(sys.modules["edited"])
            assert identity(layer) != identity(layer)
            return found

    assert after_edit("new", "new") == after_edit("new", "new") != after_edit("old", "new")


def check_transformers():
    """A built-in model may have an encoder of transformers, and keeps its identity."""
    import transformers
    from transformers.models.llama.modeling_llama import LlamaAttention

    model = LlamaAttention(transformers.LlamaConfig(hidden_size=32), 0)
    root = Path(transformers.__path__[0])
    assert identity(model) == {}
    original, copy = identity(model, is_built_in=False), FOLDER / "transformers"
    shutil.copytree(root, copy, ignore=shutil.ignore_patterns("models", "__pycache__"))
    shutil.copytree(root / "models/llama", copy / "models/llama")
    with mock.patch.object(sys.modules["transformers"], "__path__", [str(copy)]):
        found = [identity(model, is_built_in=False)]
        for name in "modeling_rope_utils.py", "models/llama/modeling_llama.py":
            (copy / name).write_text("patched")
            found.append(identity(model, is_built_in=False))
    assert original == found[0] != found[1] != found[2]


class Steering:
    def __init__(self, vector):
        self.vector = vector

    def hook(self, _layer, _inputs, states):
        return states + self.vector


def scale(factor, *arguments):
    return arguments[-1] * factor


def check_captured_values():
    def in_closure(layer, n):
        vector = torch.full([4], n)
        layer.register_forward_hook(lambda _layer, _inputs, states: states + vector)

    def in_global(layer, n):
        SETTINGS.strength = n
        layer.register_forward_pre_hook(lambda _layer, inputs: inputs[0] * SETTINGS.strength)

    def in_layer(layer, n):
        layer.vector = torch.full([4], n)
        layer.register_forward_hook(lambda own, _inputs, states: states + own.vector)

    def in_environment(layer, n):
        os.environ["STEER"] = str(n)
        layer.register_forward_hook(lambda _layer, _inputs, out: out * int(os.environ["STEER"]))

    def described(change, n, index=0):
        model = layers()
        change(model[index], n)
        return identity(model)

    for change in (
        in_closure,
        in_global,
        in_layer,
        in_environment,
        lambda layer, n: layer.register_forward_hook(Steering(torch.full([4], n)).hook),
        lambda layer, n: layer.register_forward_hook(functools.partial(scale, n)),
        lambda layer, n: setattr(layer, "forward", torch.no_grad()(lambda x, by=n: x * by)),
    ):
        assert described(change, 1) == described(change, 1) != described(change, 2)
        assert described(change, 1) != described(change, 1, index=1)

    def with_class_method(n):
        patch = mock.patch.object(torch.nn.Identity, "forward", lambda _self, x: x * STRENGTH)
        with patch, mock.patch.dict(globals(), STRENGTH=n):
            return identity(layers())

    assert with_class_method(1) == with_class_method(1) != with_class_method(2)

    def unreadable(layer, _n):
        layer.register_forward_hook(Steering(threading.Lock()).hook)

    assert described(unreadable, 1) != described(unreadable, 1)


def check_later_changes():
    model, steering = layers(), Steering(torch.ones(4))
    hook = model[0].register_forward_hook(steering.hook)
    edits, found = ModelEdits([model]), []
    for change in (tuple, steering.vector.neg_, steering.vector.neg_, hook.remove):
        change()
        found.append(edits.has_foreign_code(Parts([model])))
    assert found == [False, True, False, True]


def check_a_busy_engine_walks_its_model_only_after_an_edit():
    class Layer(torch.nn.Linear):
        pass

    class NeverCompared:
        __eq__ = __hash__ = None

    def constant(number):
        return torch.nn.Parameter(torch.tensor([number]), requires_grad=False)

    model = torch.nn.Sequential(Layer(2, 2), torch.nn.Identity())
    layer, edits = model[0], ModelEdits([model])
    layer.gain, layer.epsilon, layer.table = constant(1.0), 0.5, torch.ones(3)

    def parts():
        edits.note([model], Writer.PROGRAM, keeps_walk=True)
        return edits.parts([model])

    for change in (
        lambda: setattr(layer, "gain", constant(1.0)),
        lambda: setattr(layer, "epsilon", 0.25),
        lambda: setattr(layer, "table", torch.ones(3)),
        lambda: setattr(layer, "forward", torch.neg),
        lambda: setattr(Layer, "forward", torch.neg),
        lambda: setattr(model[1], "__class__", torch.nn.ReLU),
        lambda: model[1].register_buffer("first", torch.ones(1)),
        lambda: model.append(torch.nn.Identity()),
        lambda: model._modules.update({"1": model._modules.pop("1")}),
        lambda: setattr(layer, "__dict__", dict(vars(layer))),
        lambda: setattr(layer, "option", NeverCompared()),
        lambda: setattr(layer, "option", NeverCompared()),
        lambda: layer.register_forward_pre_hook(print),
        lambda: torch.nn.modules.module.register_module_forward_hook(print),
    ):
        before = parts()
        assert parts() is before
        handle = change()
        assert parts() is not before
    handle.remove()

    for write in (
        layer.weight.data.neg_,
        lambda: setattr(layer.weight, "data", -layer.weight.data),
        lambda: setattr(layer.weight, "data", layer.weight.data[:1]),
        lambda: torch.utils.swap_tensors(layer.weight, constant(3.0)),
    ):
        before, signs = parts(), parts().weights.signs()
        write()
        assert parts() is before and before.weights.signs().samples != signs.samples

    del before
    edits.note([model], Writer.ENGINE)
    old, layer.weight = weakref.ref(layer.weight), constant(2.0)
    assert old() is None

    model.append(torch.jit.trace(torch.nn.Linear(2, 2), torch.ones(2)))
    assert parts() is not parts()


def check_ranks():
    def ranks(tensor_ranks, *entries):
        return identity_of_ranks([Code(frozenset(e), frozenset()) for e in entries], tensor_ranks)

    assert ranks(1, "ab") == ranks(2, "ab", "ab") == ranks(1, "a", "b") != ranks(1, "a")
    assert ranks(2, "ab", "ab") != ranks(2, "ab", "a") != ranks(2, "a", "ab")


check_sources()
check_compilation()
check_files_that_change_after_the_import()
check_transformers()
check_captured_values()
check_later_changes()
check_a_busy_engine_walks_its_model_only_after_an_edit()
check_ranks()
print("passed")
