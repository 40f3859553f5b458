"""Removes each name that the adapters use from the installed vLLM, and expects a report of it."""

import ast
import collections
import concurrent.futures
import contextlib
import dataclasses
import dis
import enum
import functools
import importlib
import inspect
import logging
import operator
import os
import pathlib
import re
import struct
import sys
import threading
import types
from unittest import mock

import numpy
import torch
import transformers

import orbitkv
from orbitkv._adapter import break_even
from orbitkv.vllm._connector import _tolerating_the_release as tolerating_the_release
from orbitkv.vllm._internals import name_checks, names, release

PACKAGE = pathlib.Path(orbitkv.__file__).parent
REQUIRED = {n: table for n, table in vars(names).items() if n.isupper() and type(table) is dict}
SPEEDUPS = [each for each in vars(names).values() if isinstance(each, names.Speedup)]
TABLES = [*REQUIRED.values(), *(speedup.names for speedup in SPEEDUPS)]
MODES = collections.Counter()  # by the module of the connector


def refusal(function, *args):
    try:
        function(*args)
    except orbitkv.Error as error:
        return str(error)
    return ""


def import_again(module, name):
    """Every module that a mode needs is executed again, and sees what vLLM has now."""
    for each in list(sys.modules):
        if each.startswith("orbitkv.vllm") and "._internals" not in each:
            del sys.modules[each]
    with mock.patch.object(release, "join_vllms_log"):
        return getattr(importlib.import_module(module), name)


def reason_for_fallback():
    """Empty in full mode. The class of any mode must be one that vLLM can make."""
    connector = import_again("orbitkv.vllm", "OrbitKVConnector")
    assert not inspect.isabstract(connector)
    MODES[connector.__module__.rpartition(".")[2]] += 1
    return getattr(connector, "why_not_full", "")


def late_failure(table):
    """What a connector that has been made does with it; test_vllm_modes.py has real engines."""
    reasons, transfer = [], types.SimpleNamespace()
    with tolerating_the_release(transfer, reasons.append):
        name_checks.check_names(table)
    return "".join(reasons)


def refusal_of_tier():
    return refusal(import_again, "orbitkv.vllm.tier", "OrbitKVTier")


def warnings():
    with mock.patch.object(logging.getLogger("orbitkv"), "warning") as warn:
        name_checks.warn_if_lost(*SPEEDUPS)
    return "".join(call.args[0] % call.args[1:] for call in warn.call_args_list)


@contextlib.contextmanager
def without(module, class_name, name):
    """A class loses the name in its bases too, and its methods set an attribute of another name."""
    owner = operator.attrgetter(class_name)(module) if class_name else module
    with contextlib.ExitStack() as undo:
        if name.startswith("~"):
            source = inspect.getsource(module).replace(name[1:], "renamed")
            undo.enter_context(mock.patch.object(inspect, "getsource", return_value=source))
        elif isinstance(owner, enum.EnumMeta):
            members = [other for other in owner.__members__ if other != name]
            undo.enter_context(mock.patch.object(module, class_name, enum.Enum("Fewer", members)))
        elif inspect.isfunction(owner):
            rename_variable(inspect.unwrap(owner), name, undo)
        elif not class_name:
            undo.enter_context(mock.patch.dict(vars(module)))
            vars(module).pop(name, None)
            vars(module).pop("__getattr__", None)  # It makes some names on demand.
        else:
            for base in owner.__mro__:
                remove_from_class(base, name, undo)
        yield


def rename_variable(function, name, undo):
    code = function.__code__
    undo.callback(setattr, function, "__code__", code)
    renamed = {
        kind: tuple("renamed" if other == name else other for other in getattr(code, kind))
        for kind in ("co_varnames", "co_cellvars")
    }
    function.__code__ = code.replace(**renamed)


def remove_from_class(base, name, undo):
    if name in vars(base):
        undo.callback(type.__setattr__, base, name, vars(base)[name])
        type.__delattr__(base, name)
    if name in vars(base).get("__annotations__", ()):
        undo.enter_context(mock.patch.dict(base.__annotations__))
        del base.__annotations__[name]
    for method in (inspect.unwrap(f) for f in vars(base).values() if inspect.isfunction(f)):
        if name in (code := method.__code__).co_names:
            undo.callback(setattr, method, "__code__", code)
            names = tuple("renamed" if other == name else other for other in code.co_names)
            method.__code__ = code.replace(co_names=names)


def listed(table):
    for key, found in name_checks.of_this_release(table).items():
        module, _, class_name = key.partition(":")
        for name in found:
            yield module, class_name, name


def check_missed(table, report):
    assert report() == ""
    for module, class_name, name in listed(table):
        with without(importlib.import_module(module), class_name, name):
            message = report()
        full_name = ".".join(filter(None, [module, class_name, name]))
        assert re.search(rf"{re.escape(full_name)}\b", message), (full_name, message)
        assert "supports vLLM 0.33 to 0.36" in message


def check_that_each_name_is_missed():
    """test_vllm_names.py shows which lists a real engine checks, after its imports."""
    for title, table in REQUIRED.items():
        if title in ("ANY", "TIER"):
            check_missed(table, refusal_of_tier)
        if title in ("ANY", "CONNECTOR", "PREEMPTIONS"):
            check_missed(table, reason_for_fallback)
        elif title != "TIER":
            check_missed(table, functools.partial(late_failure, table))
    assert MODES["connector"] > MODES["off"] > 0, MODES
    for speedup in SPEEDUPS:
        check_missed(speedup.names, warnings)
    with mock.patch.dict(sys.modules, {"vllm.v1.metrics.cache_hit_source": None}):
        assert "vllm.v1.metrics.cache_hit_source" in reason_for_fallback()


def check_that_each_adapter_imports_without_the_other():
    with mock.patch.dict(sys.modules, {"vllm.v1.kv_offload.tiering.base": None}):
        assert refusal_of_tier() and not reason_for_fallback()
    base = "vllm.distributed.kv_transfer.kv_connector.v1.base"
    with mock.patch.dict(sys.modules, {base: None}):
        for name in [name for name in sys.modules if name.startswith("orbitkv.vllm")]:
            del sys.modules[name]
        with mock.patch.dict(vars(sys.modules[base.rpartition(".")[0]])) as package:
            del package["base"]
            assert refusal(reason_for_fallback) and not refusal_of_tier()


def defined_in(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            yield node.name
            for member in node.body:
                targets = getattr(member, "targets", [getattr(member, "target", member)])
                yield from (getattr(t, "id", getattr(t, "name", "")) for t in targets)
        elif isinstance(node, ast.FunctionDef):
            yield node.name
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            yield node.attr


def check_that_the_lists_are_complete():
    """Every attribute that the adapters read is ours, or another library's, or in a list."""
    trees = {path: ast.parse(path.read_text()) for path in PACKAGE.rglob("*.py")}
    known = {name for tree in trees.values() for name in defined_in(tree)}
    known |= {name for table in TABLES for name in re.findall(r"\w+", " ".join(table.values()))}
    known |= vars(names).keys()
    others = [
        bytes,
        dict,
        int,
        list,
        range,
        set,
        str,
        type,
        types.FrameType,
        types.CodeType,
        types.FunctionType,
        re.Match,
    ]
    others += [collections.deque, concurrent.futures.Future, concurrent.futures.ThreadPoolExecutor]
    others += [logging.getLogger(), logging.makeLogRecord({}), os.stat_result, pathlib.Path]
    others += [StopIteration, struct.Struct, dis.Instruction, numpy.ndarray]
    others += [
        break_even,
        collections.OrderedDict,
        dataclasses.Field,
        re.Pattern,
        threading.Condition,
        threading.Semaphore,
    ]
    others += [torch.Tensor, torch.UntypedStorage, torch.device, transformers.PretrainedConfig]
    known |= {name for other in others for name in dir(other)}
    known |= {"inc", "labels", "__version__"}  # Prometheus's, and every package's
    known.add("cpu_attn_reshape_and_cache")  # Only a CPU needs it, and reads it at its start.
    # Only portable blocks need these of an attention layer, and read them at the start.
    known |= {
        "impl",
        "do_kv_cache_update",
        "_k_scale",
        "_k_scale_float",
        "_v_scale",
        "_v_scale_float",
    }
    unlisted = set()
    for path, tree in trees.items():
        imports = (node for node in ast.walk(tree) if isinstance(node, ast.Import))
        modules = {a.asname or a.name.split(".")[0] for node in imports for a in node.names}
        # Basic mode turns itself off on any error, so it needs no list.
        is_listed = path.is_relative_to(PACKAGE / "vllm") and path.parent.name != "_basic"
        for node in ast.walk(tree) if is_listed else ():
            if isinstance(node, ast.Attribute) and ast.unparse(node).split(".")[0] not in modules:
                unlisted |= {node.attr} - known
    assert not unlisted, f"add these to orbitkv/vllm/_internals/names.py: {sorted(unlisted)}"


if __name__ == "__main__":
    check_that_the_lists_are_complete()
    check_that_each_name_is_missed()
    check_that_each_adapter_imports_without_the_other()
    print("passed")
