"""Streaming input, LoRA slots, and what the connector says about vLLM's flags and inputs."""

import pytest
from forked import applying, asking


@pytest.mark.parametrize(
    ("kind", "adapter", "hits"),
    [
        pytest.param("delta_net", "connector", [0, 256], marks=pytest.mark.ci),
        pytest.param("mamba", "tier", [0, 0], marks=pytest.mark.ci),
        ("mamba", "connector", [0, 256]),
        ("dense", "connector", [448, 256]),
        ("gemma3", "connector", [448, 256]),
        ("gemma3", "tier", [448, 256]),
    ],
)
def test_no_recurrent_state_is_stored_after_streaming_input(in_turn, tmp_path, kind, adapter, hits):
    path = str(tmp_path / "prompt")
    engines = (applying(f"request_cases:{case}", path=path) for case in ("stream", "resume"))
    assert in_turn(kind, *engines, adapter=adapter)[1] == [hits]


@pytest.mark.parametrize(
    "options", [{}, {"scheduling_policy": "priority"}, {"max_num_inflight_kv_loads": 4}]
)
def test_a_hit_keeps_its_adapter_slot(in_turn, tmp_path, options):
    engine = applying("request_cases:compete_for_one_slot", folder=str(tmp_path))
    assert in_turn("dense", engine, enable_lora=True, max_loras=1, **options) == [[[0, 288]]]


@pytest.mark.parametrize(
    "options",
    [pytest.param({}, marks=pytest.mark.ci), {"adapter": "multi"}, {"environment": "vllm-0.33.0"}],
)
def test_the_offloading_flag_is_refused_by_its_name(in_turn, options):
    with pytest.raises(AssertionError, match="does not support --kv-offloading-size"):
        in_turn("dense", asking(), kv_offloading_size=0.1, **options)
