"""Checks of the description of a model's code. The argument is an empty folder."""

import contextlib
import functools
import importlib
import os
import shutil
import subprocess
import sys
import threading
import time
import types
import weakref
from pathlib import Path
from unittest import TestCase, mock

import torch

from orbitkv._client.errors import Error
from orbitkv._identity import source_files
from orbitkv._identity.code_identity import LIBRARIES, Code, describe_code, identity_of_ranks
from orbitkv._identity.engine_code import describe_engine, identity_of_engine, plugins_in
from orbitkv._identity.label import Label
from orbitkv._identity.libraries import is_library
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


@contextlib.contextmanager
def on_path(files):
    """A new folder with these files, as a new process finds it."""
    folder = FOLDER / os.urandom(4).hex() / "site-packages"
    for path, source in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(source)
    with mock.patch.object(sys, "path", [str(folder), *sys.path]), mock.patch.dict(sys.modules):
        for path in files:
            sys.modules.pop(path.partition("/")[0].removesuffix(".py"), None)
        yield folder


def installed(files, name):
    """The identity of the Layer in that module."""
    with on_path(files):
        return identity(importlib.import_module(name).Layer())


def distribution(name, version, package):
    info = f"{name.replace('-', '_')}-{version}.dist-info"
    metadata = f"Name: {name}\nVersion: {version}\n"
    return {f"{info}/METADATA": metadata, f"{info}/RECORD": f"{package}/__init__.py,,\n"}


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


def check_helpers():
    """Neither its name nor the way in which it is installed hides a helper's code."""

    def local(name, factor):
        return installed({"own.py": LAYER.format(name), f"{name}.py": f"FACTOR = {factor}"}, "own")

    for name in "kernels", "timm", "torchvision", "sglang", "vllm", "sched":
        assert local(name, 1) == local(name, 1) != local(name, 2), name

    def packaged(user, name, provider, version, factor):
        files = {user: LAYER.format(name), f"{name}/__init__.py": f"FACTOR = {factor}"}
        files |= distribution(provider, version, name)
        return installed(files, user.removesuffix(".py").replace("/", "."))

    for user in "own.py", "own/layer.py":
        for names in ("fla", "fla-core"), ("kernels", "kernels"):
            first = packaged(user, *names, "1.0", 1)
            assert packaged(user, *names, "1.0", 1) == first
            assert packaged(user, *names, "1.0", 2) != first, "a patch"
            assert packaged(user, *names, "1.1", 1) != first, "other compiled code"

    def indirect(name, factor):
        files = {"own.py": LAYER.format(name), f"{name}/__init__.py": "from .first import *"}
        files |= {f"{name}/first.py": "from other import FACTOR", "other.py": f"FACTOR = {factor}"}
        return installed(files, "own")

    for name in "steps", "kernels":  # An installed distribution has the second name too.
        assert indirect(name, 1) == indirect(name, 1) != indirect(name, 2), name
    traced = {"own.py": LAYER.format("sentry_sdk")}
    assert installed(traced, "own") == installed(traced | {"sentry_sdk/__init__.py": ""}, "own")


def check_a_namespace_package_of_several_distributions():
    """As `google`, to which OpenTelemetry's exporter adds a part."""

    def part(name, source="", version="1.0", requires=""):
        info = f"{name}-{version}.dist-info"
        return {
            f"{info}/METADATA": f"Name: {name}\nVersion: {version}\n{requires}",
            f"{info}/RECORD": f"corp/{name}/__init__.py,,\n",
            f"corp/{name}/__init__.py": source,
        }

    def using(*parts, elsewhere=None):
        files = {"own.py": "from corp import wire\n" + LAYER.format("corp.wire")}
        with on_path(elsewhere or {}):
            return installed(functools.reduce(dict.__or__, parts, files), "own")

    alone = using(part("wire"))
    assert using(part("wire"), part("traces")) == alone
    assert using(part("wire"), elsewhere=part("traces")) == alone
    assert using(part("wire", "FACTOR = 2"), part("traces")) != alone
    assert using(part("wire", version="1.1"), part("traces")) != alone
    assert using(part("wire"), {"corp/of_no_distribution.py": ""}) != alone
    dependent = part("wire", requires="Requires-Dist: Kernels_2 (>=1.0)\n")
    assert using(dependent, part("kernels_2")) != using(dependent, part("kernels_2", "FACTOR = 2"))


def check_a_librarys_name_exempts_no_hook_and_no_layer():
    def hooked(name, factor, others):
        with on_path({f"{name}.py": f"def hook(_, __, out): return out * {factor}", **others}):
            model = layers()
            model[0].register_forward_hook(importlib.import_module(name).hook)
            return identity(model)

    for name in "kernels", "timm", "sglang":
        for others in {}, distribution(name, "1.0", name):
            assert hooked(name, 1, others) == hooked(name, 1, others) != hooked(name, 2, others)
    sources = [{"kernels.py": LAYER.format(each)} for each in ("math", "cmath")]
    assert installed(sources[0], "kernels") != installed(sources[1], "kernels")
    for name in "kernels.layer", "torchvision", "typing_extensions", "json.decoder", "math", "sys":
        assert is_library(name, LIBRARIES), name
    assert is_library("compressed_tensors", ["compressed_tensors"])


def check_engines():
    engine = {"motor/__init__.py": "", "motor/layers/norm.py": "EPSILON = 1"}
    plugin = {"tuning/__init__.py": "from other import FACTOR", "other.py": "FACTOR = 1"}
    plugin |= distribution("motor-tuning", "1.0", "tuning")
    plugin["motor_tuning-1.0.dist-info/entry_points.txt"] = (
        "[motor.plugins]\ntuning = tuning:register\nours = orbitkv.sglang:install"
    )

    def packages(files, allowed=None, since_ns=None):
        with on_path(engine | files):
            importlib.import_module("motor")
            return describe_engine("motor", "1", plugins_in("motor.plugins", allowed), since_ns)

    def entries(*processes):
        return identity_of_engine(processes, Label())

    plain, patched = packages({}), packages({"motor/layers/norm.py": "EPSILON = 2"})
    assert packages({"motor/_version.py": "commit", "motor/__pycache__/norm.pyc": ""}) == plain
    assert packages(plugin, allowed=["ours"]) == plain
    assert packages(plugin) == packages(plugin)
    distinct = [
        entries(plain),
        entries(patched),
        entries(plain, patched),
        entries(patched, plain),
        entries(packages(plugin)),
        entries(packages(plugin | {"tuning/patches.py": ""})),
        entries(packages(plugin | {"other.py": "FACTOR = 2"})),
    ]
    assert len({each["packages"] for each in distinct}) == len(distinct)
    assert entries(plain, plain) == entries(plain)

    with on_path({"motor/__init__.py": "", "elsewhere/norm.py": "EPSILON = 1"}) as folder:
        (folder / "motor/layers").symlink_to(folder / "elsewhere")
        (folder / "elsewhere/loop").symlink_to(folder / "motor")
        importlib.import_module("motor")
        assert describe_engine("motor", "1") == plain

    def namespace_package(*extra_paths):
        with on_path(engine | {"tuning/patches.py": ""}) as folder:
            importlib.import_module("motor")
            spec = importlib.import_module("tuning").__spec__
            spec.submodule_search_locations = [str(folder / "tuning"), *extra_paths]
            return describe_engine("motor", "1", ["tuning.patches:register"])

    assert namespace_package("__editable__.tuning-1.0.finder.__path_hook__") == namespace_package()

    started_ns = time.time_ns() - 10**9
    assert packages({}, since_ns=started_ns) != packages({}, since_ns=started_ns)
    assert packages({}, since_ns=time.time_ns() + 60 * 10**9) == plain

    def after_writing(name):
        with on_path(engine | plugin) as folder:
            for path in folder.rglob("*.py"):
                if path != folder / name:
                    os.utime(path, (1, 1))
            importlib.import_module("motor")
            return describe_engine("motor", "1", plugins_in("motor.plugins", None), started_ns)

    assert after_writing("nothing") == packages(plugin)
    for name in "tuning/__init__.py", "other.py":
        assert after_writing(name) != after_writing(name), name


def check_reading_ahead():
    """The later pass opens only the files that have changed, and still notices each of those."""
    with on_path({f"motor/{name}.py": "EPSILON = 1" for name in "abc"}) as site:
        folder, ahead = site / "motor", source_files.ReadAhead()
        original = source_files.of_folder(folder)
        ahead.start([str(folder)])
        for thread in ahead._threads:
            thread.join(60)
        with (
            mock.patch.object(source_files, "READ_AHEAD", ahead),
            mock.patch.object(source_files, "read_source", wraps=source_files.read_source) as read,
        ):
            assert source_files.of_folder(folder) == original and read.call_count == 0
            with TestCase().assertRaisesRegex(Error, "has changed while"):
                source_files.of_folder(folder, (), time.time_ns() - 60 * 10**9)
            (folder / "new").write_text("EPSILON = 2")
            shutil.copystat(folder / "b.py", folder / "new")
            (folder / "new").replace(folder / "b.py")
            patched = source_files.of_folder(folder)
            assert read.call_count == 1
        assert patched == source_files.of_folder(folder) != original


def check_a_worker_that_is_installed_late():
    """A new process runs the files that it finds, but a forked one can have older imports."""
    script = """
import os, sys, motor
from orbitkv._identity.engine_code import describe_engine
if os.fork():
    os.wait()
(found,) = describe_engine("motor", "1", (), int(sys.argv[1]))
print(found.digest.startswith("unknown"), flush=True)
os._exit(0)
"""
    now_ns = time.time_ns()
    with on_path({"motor/__init__.py": ""}) as folder:
        os.utime(folder / "motor/__init__.py", ns=(now_ns, now_ns - 10**9))
        command = [sys.executable, "-c", script, str(now_ns - 60 * 10**9)]
        are_private = subprocess.check_output(command, cwd=folder, text=True).split()
    assert are_private == ["True", "False"], are_private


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
    """A built-in model may have an encoder of transformers."""
    import transformers
    from transformers.models.llama.modeling_llama import LlamaAttention

    model = LlamaAttention(transformers.LlamaConfig(hidden_size=32), 0)
    root = Path(transformers.__path__[0])
    original, copy = identity(model, is_built_in=False), FOLDER / "transformers"
    assert identity(model) == original != {}
    shutil.copytree(root, copy, ignore=shutil.ignore_patterns("models", "__pycache__"))
    shutil.copytree(root / "models/llama", copy / "models/llama")
    spec = sys.modules["transformers"].__spec__
    with mock.patch.object(spec, "submodule_search_locations", [str(copy)]):
        found = [identity(model, is_built_in=False)]
        for name in "modeling_rope_utils.py", "models/llama/modeling_llama.py":
            (copy / name).write_text("patched")
            found.append(identity(model, is_built_in=False))
    assert original == found[0] != found[1] != found[2]


def check_activations():
    """An encoder's activation function does not bring in the rest of transformers."""
    from transformers import activations

    encoder = torch.nn.Sequential(activations.ACT2FN["gelu_pytorch_tanh"])
    assert identity(encoder) == {}
    (copy := FOLDER / "upgraded").mkdir()
    shutil.copy(activations.__file__, copy)
    (copy / "trainer.py").write_text("patched")
    spec = sys.modules["transformers"].__spec__
    with mock.patch.object(spec, "submodule_search_locations", [str(copy)]):
        found = [identity(encoder)]
        for source in "patched", "patched again":
            (copy / "activations.py").write_text(source)
            found.append(identity(encoder))
        assert identity(layers()) == {}
        assert identity_of_ranks([describe_code([layers()], True, has_encoder=True)], 1) == found[2]
    assert {} == found[0] != found[1] != found[2] != {}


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
check_helpers()
check_a_namespace_package_of_several_distributions()
check_a_librarys_name_exempts_no_hook_and_no_layer()
check_engines()
check_reading_ahead()
check_a_worker_that_is_installed_late()
check_compilation()
check_files_that_change_after_the_import()
check_transformers()
check_activations()
check_captured_values()
check_later_changes()
check_a_busy_engine_walks_its_model_only_after_an_edit()
check_ranks()
print("passed")
