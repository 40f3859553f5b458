"""What an adapter says about its environment."""

import re

import pytest
from kvharness import ROOT

from orbitkv._adapter.startup import warn_of_misspelt_variables


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("ORBITKV_SOCKET", "BOOTSTRAP_SOCKET"),
        ("ORBITKV_BOOSTRAP_SOCKET", "BOOTSTRAP_SOCKET"),
        ("ORBITKV_CACHESCOPE", "CACHE_SCOPE"),
        ("orbitkv_cache_scope", "CACHE_SCOPE"),
        ("ORBITKV_FINGERPRINT", "MODEL_FINGERPRINT"),
    ],
)
def test_a_misspelt_variable_is_reported(monkeypatch, caplog, name, meant):
    monkeypatch.setenv(name, "x")
    warn_of_misspelt_variables()
    assert caplog.messages == [f"OrbitKV: {name!r} has no effect (did you mean ORBITKV_{meant}?)"]


def test_the_variables_of_the_manager_and_of_kubernetes_are_not(monkeypatch, caplog):
    flags = re.findall(r"`--([a-z-]+)", (ROOT / "docs/reference/kv/options.md").read_text())
    assert "pool-size" in flags
    for name in *flags, "cache-scope", "service-host", "port", "port-50055-tcp":
        monkeypatch.setenv("ORBITKV_" + name.upper().replace("-", "_"), "x")
    warn_of_misspelt_variables()
    assert caplog.messages == []
