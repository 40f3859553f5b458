"""Keeps closed the inputs that vLLM's API server opens as soon as there is a KV connector.

Those are a chat's prompt as token ids in kv_transfer_params, and embeddings in place of media. The
operator can still open them with --enable-prompt-token-ids and --enable-mm-embeds. This runs in
every mode and on any release, so it looks for each name, and checks the result.
Missing hook: a class attribute by which a connector says that it is only a cache.
"""

from __future__ import annotations

import copy
import functools
import importlib
import inspect
from types import SimpleNamespace
from typing import Any

from ..._adapter.frames import from_caller, of_callers
from ..._client.errors import InvalidArgumentError
from .._common.client_inputs import has_other_consumer, has_own_connector, other_connectors
from . import release
from .callers import transfer_configs

_RENDERER = "vllm.renderers.online_renderer"
_PROMPT_FIELD = {"kv_transfer_params", "prompt_token_ids"}
_RESOLVER = "_resolve_mm_embedding_inputs"
_ORIGINAL = "orbitkv_original"  # an attribute of our wrappers, so that none wraps another
# Our attribute of vLLM's MultiModalConfig: whether the operator has asked for embeddings. vLLM
# overwrites its own field, and sends the object to its other processes.
_WANTS_EMBEDDINGS = "orbitkv_wants_embeddings"


def close_inputs() -> None:
    """Call it for each class of ours. vLLM imports a connector while it makes its configuration."""
    config_class = getattr(_module("vllm.config"), "VllmConfig", None)
    if config_class is None:
        return
    _wrap_resolver(config_class)
    if not _is_in_engine():
        for name, reader in _prompt_readers().items():
            _wrap_prompt_reader(name, reader)
    for owner in of_callers("self"):
        if isinstance(owner, config_class):
            _note_wish(owner)
            _close(owner)
            return


def check_engine(vllm_config: Any) -> bool:
    """Raises if embeddings are still open. Returns whether another connector loads blocks."""
    outermost = copy.copy(vllm_config)
    outermost.kv_transfer_config = [vllm_config.kv_transfer_config, *transfer_configs()][-1]
    _check_embeddings(outermost)
    return has_other_consumer(outermost.kv_transfer_config)


def _module(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        return None


def _is_in_engine() -> bool:
    return from_caller("EngineCore") is not None or from_caller("WorkerBase") is not None


def _close(config: Any) -> None:
    if not has_own_connector(config.kv_transfer_config):
        return
    _close_embeddings(config)
    _check_prompts(config)


# Embeddings.


def _wrap_resolver(config_class: type) -> None:
    found = getattr(config_class, _RESOLVER, None)
    if found is None:
        return
    resolve = getattr(found, _ORIGINAL, found)

    @functools.wraps(resolve)
    def resolve_and_close(config: Any, *args: object, **kwargs: object) -> object:
        _note_wish(config)
        result = resolve(config, *args, **kwargs)
        _close(config)
        return result

    setattr(resolve_and_close, _ORIGINAL, resolve)
    setattr(config_class, _RESOLVER, resolve_and_close)


def _media_of(config: Any) -> Any:
    return getattr(config.model_config, "multimodal_config", None)


def _note_wish(config: Any) -> None:
    """vLLM may have overwritten the operator's flag already, before it imported us."""
    media = _media_of(config)
    if not has_own_connector(config.kv_transfer_config) or media is None:
        return
    if hasattr(media, _WANTS_EMBEDDINGS) or _is_in_engine():
        return  # An engine's copy of the configuration does not affect the API server.
    wanted = getattr(media, "enable_mm_embeds", False)
    arguments = from_caller("EngineArgs")
    if hasattr(arguments, "enable_mm_embeds"):
        wanted = arguments.enable_mm_embeds
    elif getattr(media, "allow_missing_mm_embeddings", False):
        wanted = False
    setattr(media, _WANTS_EMBEDDINGS, bool(wanted))


def _others_open(config: Any) -> bool:
    encoders = getattr(config, "ec_transfer_config", None)
    return getattr(encoders, "is_ec_consumer", False) or has_other_consumer(
        config.kv_transfer_config
    )


def _check_embeddings(config: Any) -> None:
    media = _media_of(config)
    if not getattr(media, "enable_mm_embeds", False) or _others_open(config):
        return
    wanted = getattr(media, _WANTS_EMBEDDINGS, None)
    if wanted is None:  # The API server has not imported us.
        is_forced = getattr(media, "allow_missing_mm_embeddings", False)
    else:  # On a release that we know, only this process's copy can have changed.
        is_forced = not wanted and not release.is_supported()
    if is_forced:
        raise InvalidArgumentError(
            "vLLM accepts embeddings from clients because it has a KV connector, and OrbitKV "
            "could not turn that off. A malformed embedding can stop the engine (upgrade vLLM and "
            "orbitkv, or pass --enable-mm-embeds if you trust the clients)"
        )


def _close_embeddings(config: Any) -> None:
    media = _media_of(config)
    if getattr(media, _WANTS_EMBEDDINGS, True) or _others_open(config):
        return
    for name in "enable_mm_embeds", "allow_missing_mm_embeddings":
        if hasattr(media, name):
            setattr(media, name, False)


# Prompts.


class _RendererWithoutUs:
    def __init__(self, renderer: Any) -> None:
        self._renderer = renderer
        self.config = copy.copy(renderer.config)
        transfer, others = None, other_connectors(renderer.config.kv_transfer_config)
        if others:
            transfer = copy.copy(renderer.config.kv_transfer_config)
            transfer.kv_connector_extra_config = {"connectors": others}
        self.config.kv_transfer_config = transfer

    def __getattr__(self, name: str) -> Any:
        return getattr(self._renderer, name)


def _prompt_readers() -> dict[str, Any]:
    """The functions that take a prompt from kv_transfer_params. Their names are private."""
    functions = inspect.getmembers(_module(_RENDERER), inspect.isfunction)
    return {
        name: function
        for name, function in functions
        if set(getattr(function, _ORIGINAL, function).__code__.co_consts) >= _PROMPT_FIELD
    }


def _wrap_prompt_reader(name: str, found: Any) -> None:
    read = getattr(found, _ORIGINAL, found)

    def without_us(argument: Any) -> Any:
        transfer = getattr(getattr(argument, "config", None), "kv_transfer_config", None)
        return _RendererWithoutUs(argument) if has_own_connector(transfer) else argument

    @functools.wraps(read)
    def read_without_us(*args: Any, **kwargs: Any) -> object:
        return read(*map(without_us, args), **{n: without_us(v) for n, v in kwargs.items()})

    setattr(read_without_us, _ORIGINAL, read)
    setattr(_module(_RENDERER), name, read_without_us)


def _check_prompts(config: Any) -> None:
    """A server without the flag is of a release that takes such prompts with no connector too."""
    is_open = getattr(from_caller("Namespace"), "enable_prompt_token_ids", True)
    if is_open or other_connectors(config.kv_transfer_config) or _ignores_prompts(config):
        return
    raise InvalidArgumentError(
        "this vLLM may let clients replace a chat's messages through "
        "kv_transfer_params.prompt_token_ids because it has a KV connector, and OrbitKV cannot "
        "turn that off (upgrade orbitkv, or pass --enable-prompt-token-ids if a gateway removes "
        "kv_transfer_params from all requests)"
    )


def _ignores_prompts(config: Any) -> bool:
    """Tries one. On a release that we know, the tests have, and vLLM's warning would mislead."""
    if release.is_supported():
        return True
    renderer = SimpleNamespace(config=config, validate_token_ids=lambda *_args, **_kwargs: None)
    try:
        prompts = [
            read(SimpleNamespace(kv_transfer_params={"prompt_token_ids": [1]}), renderer)
            for read in _prompt_readers().values()
        ]
    except (AttributeError, TypeError):
        return False
    return bool(prompts) and all(prompt is None for prompt in prompts)
