"""Which inputs vLLM's configurations and its renderer open to clients, without running a model."""

import argparse
from types import SimpleNamespace
from unittest import TestCase, mock

import vllm
from vllm import EngineArgs, SamplingParams
from vllm.config import KVTransferConfig, VllmConfig
from vllm.renderers import online_renderer

from orbitkv import InvalidArgumentError
from orbitkv.vllm._common.client_inputs import clean_request
from orbitkv.vllm._internals import frontend

OURS = {"kv_connector": "OrbitKVConnector", "kv_connector_module_path": "orbitkv.vllm"}
OFFLOADING, EXAMPLE = {"kv_connector": "OffloadingConnector"}, {"kv_connector": "ExampleConnector"}
raises = TestCase().assertRaisesRegex


def multi(*children):
    connectors = [{"kv_role": "kv_both", **child} for child in children]
    return {
        "kv_connector": "MultiConnector",
        "kv_connector_extra_config": {"connectors": connectors},
    }


def configure(model, transfer, **flags):
    transfer = transfer and KVTransferConfig(kv_role="kv_both", **transfer)
    arguments = EngineArgs(model, enforce_eager=True, kv_transfer_config=transfer, **flags)
    return arguments.create_engine_config()


def opened(config, **flags):
    """Whether it accepts embeddings, and a chat's prompt from kv_transfer_params."""
    request = SimpleNamespace(kv_transfer_params={"prompt_token_ids": [1]})
    renderer = SimpleNamespace(config=config, validate_token_ids=lambda *_, **__: None)
    ids = online_renderer._reused_prompt_token_ids(request, renderer, **flags)
    return config.model_config.multimodal_config.enable_mm_embeds, ids is not None


def check_connectors(model):
    for transfer, expected in (
        (OURS, (False, False)),
        (multi(multi(OURS)), (False, False)),
        (multi(OURS, OFFLOADING), (True, False)),
        (multi({**EXAMPLE, "kv_role": "kv_producer"}, OURS), (False, True)),
        (multi(OURS, EXAMPLE), (True, True)),
        (EXAMPLE, (True, True)),
    ):
        assert opened(configure(model, transfer)) == expected, transfer
    config = configure(model, OURS, enable_mm_embeds=True)
    assert opened(config, enable_prompt_token_ids=True) == (True, True)
    frontend.check_engine(config)


def serve(model, **flags):
    """`vllm serve` has its flags in a variable while it makes the configuration."""
    _arguments = argparse.Namespace(**flags)
    return configure(model, OURS)


def check_unknown_releases(model):
    resolve = VllmConfig._resolve_mm_embedding_inputs

    def open_elsewhere(config):
        resolve(config)
        config.model_config.multimodal_config.enable_mm_embeds = True

    with mock.patch.object(vllm, "__version__", "0.99.0"):
        frontend.check_engine(serve(model, enable_prompt_token_ids=False))
        with mock.patch.object(VllmConfig, "_resolve_mm_embedding_inputs", open_elsewhere):
            config = configure(model, OURS)
        with raises(InvalidArgumentError, "accepts embeddings"):
            frontend.check_engine(config)
        with mock.patch.dict(vars(online_renderer)) as names:
            reader = names.pop("_reused_prompt_token_ids")
            names["_renamed"] = reader.orbitkv_original
            frontend.close_inputs()
            serve(model, enable_prompt_token_ids=False)
        with mock.patch.object(online_renderer, "_reused_prompt_token_ids", lambda *_: [1]):
            serve(model, enable_prompt_token_ids=True)
            with raises(ValueError, "replace a chat's messages"):
                serve(model, enable_prompt_token_ids=False)


def check_the_position_delta():
    """vLLM's GPU model runner reads it from the sampling parameters, which samples share."""
    params = {"mrope_position_delta": -12, "max_load_tokens": 0}
    shared = SamplingParams(extra_args={"kv_transfer_params": params})
    for has_other_consumer, expected in (False, {"max_load_tokens": 0}), (True, params):
        request = SimpleNamespace(kv_transfer_params=params, sampling_params=shared)
        clean_request(request, has_other_consumer)
        assert request.sampling_params.extra_args == {"kv_transfer_params": expected}
    assert shared.extra_args["kv_transfer_params"] is params and len(params) == 2


def run(model):
    check_connectors(model)
    check_unknown_releases(model)
    check_the_position_delta()
