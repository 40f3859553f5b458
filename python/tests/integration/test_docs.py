"""The Python examples of the manual print what their comments say."""

import re

import pytest
from kvharness import ROOT


@pytest.mark.parametrize("page", ["docs/kv-cache.md", "docs/kv/engines.md"])
def test_example(manager, page, capsys, monkeypatch):
    examples = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    (example,) = (text for text in examples if "print(" in text)
    cache = manager.connect()
    monkeypatch.setattr("orbitkv.connect", lambda: cache)
    exec(example, {})
    assert capsys.readouterr().out == re.search(r"print\(.*# (.*\n)", example)[1]
