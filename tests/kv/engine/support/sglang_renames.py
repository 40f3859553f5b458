"""Makes one name that the HiCache backend uses differ from SGLang's.

Renaming it in our code is the same to us as a release that has renamed it, and is much cheaper than
importing another SGLang. Like a search and replace, it changes that name on every class.
"""

import ast
import importlib.machinery
import re
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[4] / "python/orbitkv/sglang"
OF_THE_LINKER = ("_device.py", "_linker.py", "linking.py")
TABLES = ("PLUGIN", "WORKLOAD", "REQUEST_LOG", "_NAMES")
# A backend cannot do without its base class.
PUBLIC = ("HiCacheStorage",)


def strings_in(node):
    return [n.value for n in ast.walk(node) if isinstance(n, ast.Constant) and type(n.value) is str]


def listed_in(node):
    """The names of a table of the startup check, without modules and the arguments of calls."""
    for text in strings_in(node):
        if ":" in text:
            text = text.partition(":")[2]
        elif text.startswith((".", "sglang")):
            continue
        yield from re.findall(r"\w+", re.sub(r"\(.*?\)", "", text))


def private_names():
    """Those that the backend checks, wraps, imports, or reads from runtime_context."""
    found = set()
    for path in PACKAGE.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())) if path.name not in OF_THE_LINKER else ():
            if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) in TABLES:
                found.update(listed_in(node.value))
            elif isinstance(node, ast.Call) and ast.unparse(node.func) == "Hook":
                found.update(text.rpartition(".")[2] for text in strings_in(node.args[1]))
            elif isinstance(node, ast.ImportFrom) and (node.module or "").startswith("sglang"):
                found.update(each.name for each in node.names)
            elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "runtime_context":
                found.add(node.attr)
    return sorted(found - {"__init__", *PUBLIC})


class Renamer(ast.NodeTransformer):
    def __init__(self, name):
        self.old, self.new = name, f"{name}_renamed"
        ours = "".join(path.read_text() for path in PACKAGE.parent.rglob("*.py"))
        # No syntax tells SGLang's attribute from one of ours or of Python's with that name.
        is_ours = re.search(rf"def {name}\(|self\.{name}\b[^\n(]* = |^    {name}: ", ours, re.M)
        self.is_ambiguous = bool(is_ours) or name in (*dir(dict), *dir(set))

    def visit_Constant(self, node):
        if isinstance(node.value, str):
            node.value = re.sub(rf"\b{self.old}\b", self.new, node.value)
        return node

    def visit_Attribute(self, node):
        if node.attr == self.old and not self.is_ambiguous:
            node.attr = self.new
        return self.generic_visit(node)

    def visit_ImportFrom(self, node):
        if (node.module or "").startswith("sglang"):
            node.module = re.sub(rf"\b{self.old}\b", self.new, node.module)
            for each in node.names:
                if each.name == self.old:
                    each.name, each.asname = self.new, self.old
        return node


def rename(name):
    """Call it before the backend is imported."""
    loader, renamer = importlib.machinery.SourceFileLoader, Renamer(name)
    get_code = loader.get_code

    def renamed_code(self, module):
        if module.startswith("orbitkv.sglang") and name in (source := self.get_source(module)):
            return compile(renamer.visit(ast.parse(source)), self.path, "exec")
        return get_code(self, module)

    loader.get_code = renamed_code
