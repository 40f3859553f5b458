"""A digest of the code of one Python module and of the code that it relies on.

It reads the files, because a version misses patched and editable installs. It does not depend on
where they are, or on what else the process has imported.
"""

from __future__ import annotations

import ast
import collections
import hashlib
import inspect
import os
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from types import CodeType
from typing import Any

from .._client.errors import Error
from .label import Package
from .libraries import ENGINES, has_distribution, is_library, share_of, spec_of, version_of
from .model import digest
from .source_files import of_folder, read_source

# transformers copies a model's own files into this package, beside those of other models.
_REMOTE_CODE = "transformers_modules"
# These count by their files alone. They can import dozens of packages that a model does not use.
_FRAMEWORKS = (*ENGINES, "compressed_tensors", "peft")
# These change no result, and often only some hosts have them.
_TELEMETRY = ("opentelemetry", "sentry_sdk")
# In packages, the search for imports ends after about half a second of parsing.
_MAX_PARSED_BYTES = 2 << 20


class Sources:
    """It reads each module once, and leaves out `libraries` and Python's own modules.

    It raises for a file that has been written since `loaded_before_ns`.
    """

    def __init__(self, libraries: Collection[str], loaded_before_ns: int | None = None) -> None:
        self._libraries, self._loaded_before_ns = libraries, loaded_before_ns
        self.packages: dict[str, Package] = {}  # those that it has read
        self.imported_libraries: set[str] = set()  # the modules that it has left out
        self._modules: dict[str, str] = {}
        self._imports: dict[bytes, list[tuple[int, str]]] = {}  # by the hash of a file

    def omits(self, module_name: str, file: str | None = None) -> bool:
        return is_library(module_name, self._libraries, file)

    def of_module(self, namespace: Mapping[str, Any]) -> str:
        """Takes its globals. The bytecode shows if the file has changed since the import."""
        package = namespace["__name__"].partition(".")[0]
        if not namespace.get("__file__"):
            raise Error(f"the module {namespace['__name__']} has no source file")
        if (path := namespace["__file__"]) not in self._modules:
            if package != _REMOTE_CODE and hasattr(sys.modules.get(package), "__path__"):
                files = self._of_package_with_imports(package, [Path(path)])
            else:
                files = digest(self._with_imports([Path(path)]))
            self._modules[path] = digest([files, sorted(map(bytecode, _defined_in(namespace)))])
        return self._modules[path]

    def of_import(self, module: str) -> Package | None:
        """By its files alone, whether or not it has been imported. None if it does not exist."""
        package = module.partition(".")[0]
        if (spec := spec_of(package)) and spec.submodule_search_locations:
            files = self._of_package_with_imports(package, _files_of(module))
        elif file := getattr(sys.modules.get(package), "__file__", spec and spec.origin):
            files = digest([version_of(package), self._with_imports([Path(file)])])
        else:
            return None
        return Package(package, version_of(package), files)

    def _of_package(self, name: str) -> Package:
        """The version stands for compiled code."""
        if name not in self.packages:
            version = version_of(name)
            folders = [of_folder(root, (), self._loaded_before_ns) for root in _roots_of(name)]
            self.packages[name] = Package(name, version, digest([version, folders]))
        return self.packages[name]

    def _of_share(self, module: str) -> Package:
        """Of a namespace package, without the parts that this module cannot need."""
        package, (providers, version, others) = module.partition(".")[0], share_of(module)
        name = f"{package} ({providers or 'no distribution'})"
        if name not in self.packages:
            folders = [
                of_folder(root, others, self._loaded_before_ns)
                for root in _roots_of(package)
                if set(os.listdir(root)) - {*others, "__pycache__"}
            ]
            self.packages[name] = Package(name, version, digest([version, folders]))
        return self.packages[name]

    def _of_package_with_imports(self, name: str, files: Sequence[Path]) -> str:
        own = self._of_package(name).digest
        if name not in _FRAMEWORKS and (others := self._with_imports(files, name)):
            return digest([own, others])
        return own

    def _with_imports(self, first: Sequence[Path], own_package: str = "") -> list[str]:
        """Digests of these files and of what they import, apart from `own_package`.

        It follows imports through that package and through all code that no distribution has
        installed. Any other package counts as a whole, but without what it imports in turn.
        """
        pending = collections.deque((path, own_package) for path in first)
        seen, found, parsed_bytes = set(first), [], 0
        while pending:
            path, home = pending.popleft()  # `home` is empty outside a package.
            if home and parsed_bytes > _MAX_PARSED_BYTES:
                continue
            source = read_source(path, self._loaded_before_ns)
            if home:
                parsed_bytes += len(source)
            else:
                found.append(hashlib.sha256(source).hexdigest())
            for level, name in self._imports_of(source) if path.suffix == ".py" else ():
                if level:
                    others = _files_at(path.parents[level - 1].joinpath(*name.split(".")))
                    other_home = home
                else:
                    others, other_home = self._follow(name, own_package, found)
                pending += [(each, other_home) for each in others if each not in seen]
                seen.update(others)
        return found

    def _follow(self, module: str, own_package: str, found: list[str]) -> tuple[list[Path], str]:
        """Adds what the module counts with. Returns the files to search next, and their package."""
        package = module.partition(".")[0]
        if package == own_package:
            return _files_of(module), package
        if self.omits(module):
            self.imported_libraries.add(module)
            return [], ""
        if package in ("__main__", *_TELEMETRY) or not (spec := spec_of(package)):
            return [], ""
        if spec.submodule_search_locations:
            described = self._of_package(package) if spec.has_location else self._of_share(module)
            if described.digest not in found:
                found.append(described.digest)
            if package in _FRAMEWORKS or has_distribution(package):
                return [], ""
            return _files_of(module), package
        if not spec.has_location:
            return [], ""
        if (version := version_of(package)) and f"{package} {version}" not in found:
            found.append(f"{package} {version}")
        return [Path(str(spec.origin))], ""

    def _imports_of(self, source: bytes) -> list[tuple[int, str]]:
        if (key := hashlib.sha256(source).digest()) not in self._imports:
            try:
                self._imports[key] = list(_imports_in(source))
            except SyntaxError:  # It is for another Python, so this one does not run it.
                self._imports[key] = []
        return self._imports[key]


def _roots_of(package: str) -> list[str]:
    """Its folders. An editable install of setuptools also lists a path hook, which is no folder."""
    spec = spec_of(package)
    roots = spec.submodule_search_locations if spec else None
    return [root for root in roots or () if not root.endswith(".__path_hook__")]


def _files_of(module: str) -> list[Path]:
    """Those that its import runs. The module is a package, or part of one."""
    package, *below = module.split(".")
    found = []
    for root in _roots_of(package):
        for depth in range(len(below) + 1):
            found += _files_at(Path(root, *below[:depth]))
    return found


def _files_at(base: Path) -> list[Path]:
    files = [base.parent / f"{base.name}.py", base / "__init__.py"]
    return [each for each in files if each.is_file()]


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
    nodes: collections.deque[ast.AST] = collections.deque([ast.parse(source)])
    while nodes:
        node = nodes.popleft()
        nodes += (each for each in ast.iter_child_nodes(node) if not isinstance(each, ast.expr))
        if isinstance(node, ast.Import):
            yield from ((0, each.name) for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.level, node.module or ""
            yield from ((node.level, f"{node.module or ''}.{each.name}") for each in node.names)
