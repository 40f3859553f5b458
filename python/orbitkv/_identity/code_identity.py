"""Describes a model's code as far as the engine's version does not, for the identity.

That is the source of its layers' classes, and its hooks and replaced forward methods with the
values that they refer to. A built-in model without those, and without layers of transformers or
timm, has an empty description.
"""

from __future__ import annotations

import collections
import enum
import functools
import hashlib
import logging
import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path, PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

import numpy
import torch

from .._client.errors import Error
from .code_sources import Sources, bytecode
from .label import Label, Package
from .libraries import ENGINES, is_library, spec_of, version_of
from .model import digest
from .model_code import Addition, foreign_code, is_from
from .published import PUBLISHED_ACTIVATIONS
from .source_files import of_folder
from .unknown import Unknown, unknown
from .weight_checksum import is_readable, tensor_checksums
from .weight_signs import modules_of

# The engines' built-in models take some encoders from the first two.
MODEL_LIBRARIES = ("timm", "transformers")
# Many built-in encoders take nothing but an activation function, so this file counts by itself.
_ACTIVATIONS = "transformers.activations"
# These decorate the methods of the others.
_DECORATORS = ("contextlib", "kernels", "typing_extensions")
# A name is not enough to be one of these; see is_library().
LIBRARIES = {*MODEL_LIBRARIES, *_DECORATORS, *ENGINES, "orbitkv", "torch", "torchvision"}
# A layer leaves its arithmetic to these objects, which a plug-in can supply.
_DELEGATES = ("impl", "quant_method")
_PLAIN = (type(None), bool, int, float, complex, str, bytes, range, slice, enum.Enum, PurePath)
_PLAIN_OF_LIBRARIES = (torch.dtype, numpy.generic, numpy.dtype)
# A hook that refers to more has probably reached the whole engine.
_MAX_VALUES = 100_000


class Code(NamedTuple):
    """Of one rank. Each entry is a digest."""

    own: frozenset[str]
    libraries: frozenset[str]  # of MODEL_LIBRARIES
    packages: frozenset[Package] = frozenset()  # what those digests cover, for the label


def describe_code(
    models: Sequence[Any],
    is_built_in: bool,
    has_encoder: bool = False,
    may_lack_encoder: bool = False,
) -> Code:
    """`is_built_in` is false if the engine runs the model through transformers.

    `has_encoder` counts an encoder's activation functions even if another process runs them.
    `may_lack_encoder` also counts the layers that the model would have built in that process.
    """
    modules = modules_of(models)
    delegates = [vars(each).get(name) for each in modules.values() for name in _DELEGATES]
    classes = {type(each) for each in (*modules.values(), *delegates)}
    try:
        sources = Sources(LIBRARIES)
        own = describe_classes(classes, sources) | describe_additions(modules, sources)
        used = {base.__module__ for each in classes for base in each.__mro__}
        if may_lack_encoder and not _library_folders(used - {_ACTIVATIONS}):
            used |= {each.__module__ for each in _buildable_layers(map(type, models))}
        used |= sources.imported_libraries
        if own or not is_built_in:
            used.add("transformers")
        libraries = _describe_libraries(used - {_ACTIVATIONS})
        has_transformers = any(each.name == "transformers" for each in libraries)
        if (has_encoder or _ACTIVATIONS in used) and not has_transformers:
            libraries += _describe_activations()
        packages = frozenset([*libraries, *sources.packages.values()])
        return Code(own, frozenset(each.digest for each in libraries), packages)
    except Exception as error:  # It reads objects and files of any kind.
        return Code(frozenset([unknown_code(error)]), frozenset())


def identity_of_ranks(
    ranks: Sequence[Code], tensor_ranks: int, label: Label | None = None
) -> dict[str, str]:
    """It does not depend on the numbers of ranks, unless those of one pipeline stage differ."""
    if label:
        label.packages.update(*(rank.packages for rank in ranks))
    counts = collections.Counter(entry for rank in ranks for entry in rank.own)
    own: list[Any] = sorted(counts)
    if any(count % tensor_ranks for count in counts.values()):
        own = [sorted(rank.own) for rank in ranks]
    found = {"code": own, "libraries": sorted({each for rank in ranks for each in rank.libraries})}
    return {name: digest(entries)[:32] for name, entries in found.items() if entries}


def unknown_code(error: Exception) -> str:
    """Warns, and returns an entry that no other engine has."""
    logging.getLogger("orbitkv").warning(
        "OrbitKV cannot confirm that other engines have the same model code, so this engine keeps "
        "its blocks to itself: %s (keep that code in files, and let hooks refer only to plain "
        "values and tensors)",
        error,
    )
    return unknown(Unknown.CODE)


def describe_classes(classes: Iterable[type], sources: Sources) -> frozenset[str]:
    names = set()
    for cls in {base for each in classes for base in each.__mro__}:
        if sources.omits(cls.__module__):
            continue
        if cls.__module__ not in sys.modules:
            raise Error(f"the module of {cls.__qualname__} has no source file")
        current = vars(sys.modules[cls.__module__]).get(cls.__qualname__)
        # A decorator can give the name to a subclass.
        if isinstance(current, type) and not (issubclass(cls, current) or issubclass(current, cls)):
            raise Error(f"{cls.__qualname__} has been defined again since the model was made")
        names.add(cls.__module__)
    return frozenset(sources.of_module(vars(sys.modules[name])) for name in names)


def describe_additions(modules: Mapping[str, Any], sources: Sources) -> frozenset[str]:
    """The engines' own models give some layers the forward method of another object."""
    found = set()
    for addition in foreign_code(modules, LIBRARIES):
        if not is_from(addition.function, LIBRARIES):
            values = _Values(modules, sources, addition)
            found.add(digest([addition.place, values.describe(addition.function)]))
    return frozenset(found)


def _buildable_layers(classes: Iterable[type]) -> set[type]:
    """Those that the engine's own code of these models names, directly or through other layers."""
    pending: list[Any] = list(classes)
    seen = set(pending)
    for each in pending:
        named: list[Any] = []
        if isinstance(each, type):
            named += each.__bases__
        if each.__module__.partition(".")[0] in ENGINES and ".models." in each.__module__:
            if isinstance(each, type):
                named += [f for f in vars(each).values() if isinstance(f, FunctionType)]
            else:
                found = (each.__globals__.get(name) for name in _names_in(each.__code__))
                named += [f for f in found if isinstance(f, FunctionType) or _is_layer(f)]
        pending += set(named) - seen
        seen.update(named)
    return set(filter(_is_layer, seen))


def _is_layer(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, torch.nn.Module)


def _describe_libraries(used_modules: Iterable[str]) -> list[Package]:
    folders = _library_folders(used_modules)
    return [Package(name, version_of(name), of_folder(each, ["models"])) for name, each in folders]


def _library_folders(used_modules: Iterable[str]) -> set[tuple[str, Path]]:
    """Of their thousands of models' files, only those that this model uses."""
    folders = set()
    for package, *below in (name.split(".") for name in used_modules):
        if package not in MODEL_LIBRARIES or not is_library(package, LIBRARIES):
            continue
        if (spec := spec_of(package)) and spec.submodule_search_locations:
            root = Path(spec.submodule_search_locations[0])
            folders.add((package, root))
            if len(below) > 1 and below[0] == "models":
                model = root / "models" / below[1]  # In timm, a model is a single file.
                folders.add((package, model if model.is_dir() else model.parent))
    return folders


def _describe_activations() -> list[Package]:
    """Empty for the published file."""
    spec = spec_of("transformers")
    assert spec and spec.submodule_search_locations
    source = Path(spec.submodule_search_locations[0], "activations.py").read_bytes()
    if (found := hashlib.sha256(source).hexdigest()[:32]) == PUBLISHED_ACTIVATIONS:
        return []
    return [Package("transformers", version_of("transformers"), found)]


class _Values:
    """Describes a function with all that it refers to. Raises for a value that it cannot read."""

    def __init__(self, modules: Mapping[str, Any], sources: Sources, addition: Addition) -> None:
        self._paths = {id(module): path for path, module in modules.items()}
        self._sources, self._addition = sources, addition
        self._seen: dict[int, tuple[int, object]] = {}  # It keeps them alive, for their ids.

    def describe(self, value: Any) -> object:
        if isinstance(value, (*_PLAIN, *_PLAIN_OF_LIBRARIES)):
            return repr(value)
        if isinstance(value, (logging.Logger, torch.device)):  # Each rank has another device.
            return type(value).__name__
        if id(value) in self._paths:
            return ["layer", self._paths[id(value)]]
        if id(value) in self._seen:
            return ["again", self._seen[id(value)][0]]
        if len(self._seen) == _MAX_VALUES:
            raise Error(f"the {self._addition.place} refers to too many objects")
        self._seen[id(value)] = len(self._seen), value
        if isinstance(value, (type, ModuleType, FunctionType, BuiltinFunctionType)):
            return self._describe_code(value)
        return [self.describe(type(value)), [self.describe(each) for each in self._parts(value)]]

    def _parts(self, value: Any) -> Iterable[object]:
        if isinstance(value, torch.Tensor):
            if value.numel() > 0 and not is_readable(value):
                raise Error(f"the {self._addition.place} refers to a tensor that is not in memory")
            return [*tensor_checksums([value]), value.stride()]
        if isinstance(value, numpy.ndarray) and not value.dtype.hasobject:
            return value.dtype, value.shape, value.tobytes()
        if isinstance(value, MethodType):
            return value.__func__, value.__self__
        if isinstance(value, functools.partial):
            return value.func, value.args, value.keywords
        fields = getattr(value, "__dict__", None)
        if isinstance(value, dict):
            return [*value.items(), fields]
        if isinstance(value, (list, tuple, collections.deque)):
            return [*value, fields]
        if isinstance(value, (set, frozenset)):
            return sorted(value, key=repr)
        if hasattr(value, "cache_info"):  # functools.cache()
            return [value.__wrapped__]
        # This gives the slots and the fields, and raises for the state of a compiled class.
        try:
            return list(value.__reduce_ex__(4)[1:3])
        except TypeError as error:
            raise Error(f"the {self._addition.place} refers to a {type(value)}") from error

    def _describe_code(self, value: Any) -> object:
        if isinstance(value, ModuleType):
            if self._sources.omits(value.__name__):
                return value.__name__
            return self._sources.of_module(vars(value))
        found: list[object] = [value.__qualname__]
        if isinstance(value, BuiltinFunctionType):
            return [*found, self.describe(value.__self__)]
        if isinstance(value, type):
            if self._sources.omits(value.__module__):
                return found
            fields = [item for item in vars(value).items() if not item[0].startswith("_abc")]
            plain = [item for item in fields if not hasattr(item[1], "__get__")]
            plain = [item for item in plain if not item[0].startswith("__")]
            methods = [each for _, each in fields if isinstance(each, FunctionType)]
            sources = sorted(describe_classes([value], self._sources))
            return [*found, sources, self.describe([plain, methods, value.__bases__])]
        namespace = value.__globals__
        if self._sources.omits(namespace.get("__name__", ""), namespace.get("__file__")):
            return [*found, self.describe(getattr(value, "__wrapped__", None))]
        if value.__globals__.get("__file__"):  # Generated code has none.
            found.append(self._sources.of_module(value.__globals__))
        return [*found, bytecode(value.__code__), self.describe(self._referents(value))]

    def _referents(self, function: FunctionType) -> list[object]:
        cells = [cell.cell_contents for cell in function.__closure__ or ()]
        found: list[Any] = [*cells, *(function.__defaults__ or ())]
        found += function.__kwdefaults__, vars(function)
        names = sorted(set(_names_in(function.__code__)))
        used = [function.__globals__[name] for name in names if name in function.__globals__]
        # Platform plug-ins replace the methods of whole classes, and have registries and caches.
        if self._addition.layer is None and self._addition.place.startswith("forward"):
            used = [each for each in used if isinstance(each, (*_PLAIN, torch.Tensor))]
        found += used
        tables: list[Mapping[str, object]] = [os.environ]
        # The fields of a layer or a module can be set from outside, so no source shows them.
        for each in (self._addition.layer, *found):
            if id(each) in self._paths:
                tables += vars(each), each._buffers, each._parameters
            elif isinstance(each, ModuleType) and not self._sources.omits(each.__name__):
                tables.append(vars(each))
        return found + [(name, table[name]) for table in tables for name in names if name in table]


def _names_in(code: CodeType) -> Iterator[str]:
    """Of the variables and attributes that it may use."""
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each)
        elif isinstance(each, str) and each.isidentifier():
            yield each
