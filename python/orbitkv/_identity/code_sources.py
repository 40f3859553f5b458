"""A digest of the code of one Python module and of the code that it relies on.

It reads the files, because a version misses patched and editable installs. It does not depend on
where they are, or on what else the process has imported.
"""

from __future__ import annotations

import ast
import contextlib
import hashlib
import importlib.metadata
import importlib.util
import inspect
import sys
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from types import CodeType
from typing import Any

from .._client.errors import Error
from .model import digest

# transformers copies a model's own files into this package, beside those of other models.
_REMOTE_CODE = "transformers_modules"


class Sources:
    """It reads each module once, and leaves out `libraries` and Python's own modules."""

    def __init__(self, libraries: Collection[str]) -> None:
        self._omitted = {*libraries, *sys.stdlib_module_names}
        self._packages: dict[str, str] = {}
        self._modules: dict[str, str] = {}

    def omits(self, module_name: str) -> bool:
        return module_name in self._omitted or module_name.partition(".")[0] in self._omitted

    def of_module(self, namespace: Mapping[str, Any]) -> str:
        """Takes its globals. The bytecode shows if the file has changed since the import."""
        package = namespace["__name__"].partition(".")[0]
        if not namespace.get("__file__"):
            raise Error(f"the module {namespace['__name__']} has no source file")
        if (path := namespace["__file__"]) not in self._modules:
            if package != _REMOTE_CODE and hasattr(sys.modules.get(package), "__path__"):
                files = self._of_package(package)
            else:
                files = self._with_imports(Path(path))
            self._modules[path] = digest([files, sorted(map(bytecode, _defined_in(namespace)))])
        return self._modules[path]

    def _of_package(self, name: str) -> str:
        if name not in self._packages:
            spec = importlib.util.find_spec(name)
            roots = spec.submodule_search_locations if spec else None
            self._packages[name] = digest(
                [_version(name), [of_folder(Path(r)) for r in roots or ()]]
            )
        return self._packages[name]

    def _with_imports(self, first: Path) -> str:
        """An installed package that it only imports counts with its version."""
        files, found = [first], []
        for path in files:
            source = path.read_bytes()
            found.append(hashlib.sha256(source).hexdigest())
            for level, name in _imports_in(source) if path.suffix == ".py" else ():
                package = name.partition(".")[0]
                if level:
                    base = path.parents[level - 1].joinpath(*name.split("."))
                    others = [base.parent / f"{base.name}.py", base / "__init__.py"]
                    files += [each for each in others if each.is_file() and each not in files]
                elif self.omits(package) or not (spec := _spec_of(package)):
                    continue
                elif _is_installed(spec):
                    found.append(_version(package))
                elif spec.submodule_search_locations:
                    found.append(self._of_package(package))
                elif spec.has_location and Path(str(spec.origin)) not in files:
                    files.append(Path(str(spec.origin)))
        return digest(found)


def of_folder(folder: Path, without: str = "") -> str:
    """Of the Python files below it, except for its subfolder `without` and editors' hidden ones."""
    tops = [each for each in folder.iterdir() if each.name != without]
    files = sorted(file.relative_to(folder) for top in tops for file in [top, *top.rglob("*.py")])
    files = [each for each in files if each.suffix == ".py" and "/." not in f"/{each}"]
    hashes = [hashlib.sha256((folder / each).read_bytes()).hexdigest() for each in files]
    return digest([list(map(str, files)), hashes])


def bytecode(code: CodeType) -> str:
    constants = [_constant(each) for each in code.co_consts]
    return digest([code.co_code.hex(), code.co_names, code.co_varnames, constants])


def _constant(value: object) -> object:
    """The order of a set differs between processes."""
    if isinstance(value, CodeType):
        return bytecode(value)
    return sorted(map(repr, value)) if isinstance(value, frozenset) else repr(value)


def _defined_in(namespace: Mapping[str, Any]) -> Iterator[CodeType]:
    """Its functions and methods. An engine replaces constructors when it compiles a model."""
    for name, value in list(namespace.items()):
        if name.startswith("__resume_at"):  # torch.compile() adds these as the model runs.
            continue
        for each in vars(value).values() if issubclass(type(value), type) else [value]:
            function = inspect.unwrap(each) if inspect.isfunction(each) else None
            if not inspect.isfunction(function) or function.__name__ == "__init__":
                continue
            if function.__globals__ is namespace:
                yield function.__code__


def _imports_in(source: bytes) -> Iterator[tuple[int, str]]:
    """The number of leading dots and the name of each module, also within functions."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from ((0, each.name) for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.level, node.module or ""
            if node.level:
                yield from ((node.level, f"{node.module or ''}.{each.name}") for each in node.names)


def _spec_of(package: str) -> Any:
    with contextlib.suppress(ValueError):  # It was not loaded from a file.
        return importlib.util.find_spec(package)
    return None


def _is_installed(spec: Any) -> bool:
    path = next(iter(spec.submodule_search_locations or ()), spec.origin or "")
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(path).parts)


def _version(package: str) -> str:
    """It stands for compiled code too."""
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        return importlib.metadata.version(package)
    return ""
