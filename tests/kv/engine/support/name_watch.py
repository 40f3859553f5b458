"""Records which of vLLM's names an engine checks at its start, and which it then uses."""

import ast
import dis
import functools
import sys

from vllm_name_checks import PACKAGE, REQUIRED, SPEEDUPS, defined_in, listed

from orbitkv.vllm._internals import name_checks


class NameWatch:
    """With `lost`, the adapters are told that vLLM lacks the names of all speedups."""

    def __init__(self, lost):
        self._checked, self._found, self._used = set(), set(), set()
        self._lost = [each.names for each in SPEEDUPS if lost]
        self._missing_from, name_checks._missing_from = name_checks._missing_from, self._check
        self._instructions = functools.cache(lambda c: {i.offset: i for i in dis.Bytecode(c)})
        tool, event = sys.monitoring.COVERAGE_ID, sys.monitoring.events.INSTRUCTION
        sys.monitoring.use_tool_id(tool, "names")
        sys.monitoring.register_callback(tool, event, self._execute)
        sys.monitoring.set_events(tool, event)

    def _check(self, table):
        self._checked.update(title for title, each in REQUIRED.items() if each is table)
        if table in self._lost:
            return ["a name"]
        self._found.update(name for *_, name in listed(table))
        return self._missing_from(table)

    def _execute(self, code, offset):
        if code.co_filename.startswith(str(PACKAGE / "vllm")):
            instruction = self._instructions(code)[offset]
            if instruction.opname in ("LOAD_ATTR", "IMPORT_FROM"):
                self._used.add(instruction.argval)
        return sys.monitoring.DISABLE

    def report(self, adapter):
        checked = (self._checked - {"CONNECTOR", "TIER"}) | {"ANY", adapter.upper()}  # on import
        needed = {entry for title in checked for entry in listed(REQUIRED[title])}
        others = {name for each in [*REQUIRED.values(), *self._lost] for *_, name in listed(each)}
        trees = (ast.parse(path.read_text()) for path in PACKAGE.rglob("*.py"))
        others -= {name for tree in trees for name in defined_in(tree)}
        unchecked = (self._used & others) - self._found - {name for *_, name in needed}
        return {"lists": sorted(checked), "count": len(needed), "unchecked": sorted(unchecked)}
