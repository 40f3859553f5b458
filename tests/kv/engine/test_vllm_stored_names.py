"""Identities and block keys stay those of the releases, however the KV cache is allocated.

The files in golden/ come from a released connector. A difference means that users lose their
stored blocks when they upgrade. To record them for a new vLLM, set OC_RECORD_GOLDEN to
"released", or to "checkout" if the last release does not run on it.
"""

import json
import os
import warnings
from pathlib import Path

import kinds
import pytest
from engines import tiny_models, tokens
from fakegpu import build_driver
from forked import applying, asking, released

GOLDEN = Path(__file__).with_name("golden")
# CI does not install Triton, which the others need.
WITHOUT_TRITON = [kind for kind, (_, own) in kinds.KINDS.items() if "speculative_config" not in own]
WITH_LORA = ("dense", "gemma3", "mamba", "images")


def all_kinds(in_ci):
    return [pytest.param(k, marks=pytest.mark.ci) if k in in_ci else k for k in kinds.FAMILIES]


@pytest.fixture(scope="module", autouse=True)
def models():
    tiny_models([kinds.KINDS[kind][0] for kind in WITHOUT_TRITON])


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return str(build_driver(tmp_path_factory.mktemp("driver")))


@pytest.mark.parametrize("kind", all_kinds(in_ci=WITHOUT_TRITON))
def test_identities_and_keys_are_the_golden_ones(in_turn, tmp_path, kind):
    def names(**package):
        ((result,),) = in_turn(
            kind,
            applying("identity_cases:stored_names", folder=str(tmp_path)),
            before_start="identity_cases:hide_the_host",
            enable_lora=kind in WITH_LORA,
            extra={"orbitkv.model_fingerprint": "tiny"},
            **package,
        )
        return result

    path = GOLDEN / f"{kind}.json"
    if source := os.environ.get("OC_RECORD_GOLDEN"):
        package = {} if source == "checkout" else released(tmp_path)
        entries = names(**package).items()
        lines = ",\n".join(f'  "{name}": {json.dumps(value)}' for name, value in entries)
        path.write_text(f"{{\n{lines}\n}}\n")
    found, golden = names(), json.loads(path.read_text())
    if found["environment"] != golden["environment"]:  # That changes the identity by design.
        warnings.warn(f"{path} is for other versions; comparing with 0.9.0 instead", stacklevel=1)
        golden = names(**released(tmp_path))
    assert found == golden


@pytest.mark.parametrize("kind", all_kinds(in_ci=["delta_net"]))
def test_cuda_ipc_descriptors_and_staging_share_their_blocks(in_turn, library, tmp_path, kind):
    engine = applying("identity_cases:share_across_accesses", library=library, folder=str(tmp_path))
    assert in_turn(kind, engine) == [[["staging"]]]


@pytest.mark.parametrize(
    ("kind", "adapter"),
    [*((kind, "connector") for kind in WITHOUT_TRITON), ("dense", "tier"), ("mamba", "tier")],
)
def test_what_a_released_adapter_has_stored_hits(in_turn, tmp_path, kind, adapter):
    requests = [{"prompt": tokens(1, 270)}, {"prompt": tokens(1, 270), "salt": "tenant"}]
    if kind == "images":
        requests.append({"prompt": [*tokens(2, 20), kinds.IMAGE, *tokens(3, 186)], "image": 0})
    writer = asking(*requests, **released(tmp_path))
    cold, warm = in_turn(kind, writer, asking(*requests), adapter=adapter)
    assert warm == [[256, reply] for _, reply in cold]
