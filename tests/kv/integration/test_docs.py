"""The Python examples of the manual print what their comments say."""

import re
import subprocess

import pytest
from kvharness import ROOT


@pytest.mark.parametrize(
    "page",
    ["docs/reference/kv/api.md", "docs/reference/kv/hints.md", "docs/reference/kv/adapters.md"],
)
def test_example(manager, page, capsys, monkeypatch):
    examples = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    (example,) = (text for text in examples if "print(" in text)
    cache = manager.connect()
    monkeypatch.setattr("orbitkv.connect", lambda: cache)
    for text in examples:
        if text is example or "assert " in text:
            exec(text, {})
    assert capsys.readouterr().out == re.search(r"print\(.*# (.*\n)", example)[1]


def test_the_certificates_of_the_security_page_work(kv):
    (script,) = re.findall(
        r"```sh\n(.*?)```", (ROOT / "docs/reference/kv/security.md").read_text(), re.S
    )
    subprocess.run(["sh", "-ec", script], cwd=kv.directory, check=True, timeout=60)
    files = {"cert": "cache-a.pem", "key": "cache-a.key", "ca": "ca.pem"}
    flags = [f"--peer-tls-{what}={kv.directory / name}" for what, name in files.items()]
    (manager,) = kv.cluster("cache-a", flags=flags)
    assert "check a certificate" not in manager.log()
