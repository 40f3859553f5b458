"""A connector that caches nothing. It needs only vLLM's base class, and takes any arguments."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from vllm.distributed.kv_transfer.kv_connector.v1 import base

from ..._adapter import modes
from ..._adapter.modes import Mode
from ..._client.errors import Error, InvalidArgumentError
from .._common.client_inputs import clean_request
from .._common.options import ConnectorOptions
from .._common.recorder import MODE, Recorder

if TYPE_CHECKING:
    from vllm.config import KVTransferConfig, VllmConfig
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorMetadata, SupportsHMA
    from vllm.v1.kv_cache_interface import KVCacheConfig
    from vllm.v1.request import Request

    from .._common.metrics import Prometheus, Stats
else:
    KVConnectorMetadata = getattr(base, "KVConnectorMetadata", object)
    SupportsHMA = getattr(base, "SupportsHMA", object)

_logger = logging.getLogger("orbitkv")


class NoPlan(KVConnectorMetadata):  # type: ignore[misc]
    """It also tells the workers of any mode that the scheduler is off."""


class NoRank(NamedTuple):
    """The handshake of a worker that is off."""

    reason: str


def options_of(transfer: KVTransferConfig) -> ConnectorOptions | None:
    """Raises for a user's mistake. None if vLLM's own fields have changed."""
    try:
        return ConnectorOptions(transfer)
    except AttributeError:
        return None
    except TypeError as error:
        raise InvalidArgumentError(str(error)) from None


def check_fallback(transfer: KVTransferConfig, reason: str) -> None:
    """Raises if the user prefers no engine to one in another mode than full."""
    options = options_of(transfer)
    if options and options.require_full_mode:
        raise Error(f"{reason}, and {modes.OPTION} is set")


class AnyMode(base.KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]
    """What the connectors of all modes have in common, so that each can turn into one that is off.

    Only full mode overrides kv_cache_access(), because vLLM refuses to start if it cannot comply.
    """

    # The package sets these two when it chooses another mode than full.
    why_not_full = ""
    check_engine: Callable[[VllmConfig], bool]
    requires_kv_delivery = False
    mode = Mode.OFF
    failure = ""  # of a worker, for its handshake

    def __init__(
        self, vllm_config: VllmConfig, role: base.KVConnectorRole, kv_cache_config: KVCacheConfig
    ) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        assert vllm_config.kv_transfer_config is not None
        self._config, self._cache_config = vllm_config, kv_cache_config
        self._transfer_config = vllm_config.kv_transfer_config
        self.is_scheduler = getattr(role, "name", "SCHEDULER") == "SCHEDULER"
        self.has_other_consumer = self.check_engine(vllm_config)
        self.recorder = Recorder()
        self._start()

    def _start(self) -> None:
        check_fallback(self._transfer_config, self.why_not_full)
        self.enter_mode(Mode.OFF, self.why_not_full)

    def turn_off(self, reason: str) -> None:
        """Before it has planned a transfer. Afterwards this is an object of another class."""
        self.__class__ = OrbitKVConnector
        self.failure, self.recorder = reason, Recorder()
        self.enter_mode(Mode.OFF, reason)

    def on_new_request(self, request: Request, *args: object, **kwargs: object) -> None:
        clean_request(request, self.has_other_consumer)

    def enter_mode(self, mode: Mode, reason: str) -> None:
        self.mode = mode
        if self.is_scheduler:
            self.recorder.add(MODE, mode.label)
            _logger.warning("OrbitKV is in %s mode, so %s: %s", mode.label, mode.value, reason)

    def get_kv_connector_stats(self) -> Stats | None:
        data = self.recorder.take()
        return self.build_kv_connector_stats(data) if data else None

    # The engine must start even if vLLM's classes for metrics have changed.

    @classmethod
    def build_kv_connector_stats(cls, data: dict[str, list[object]] | None = None) -> Stats | None:
        try:
            from .._common.metrics import Stats

            return Stats({name: list(samples) for name, samples in (data or {}).items()})
        except (ImportError, TypeError):
            return None

    @classmethod
    def build_prom_metrics(cls, *args: object, **kwargs: object) -> Prometheus | None:
        try:
            from .._common.metrics import Prometheus

            return Prometheus(*args, **kwargs)  # type: ignore[arg-type]
        except (ImportError, AttributeError, KeyError, TypeError) as error:
            _logger.warning("OrbitKV exports no metrics: %s", error)
            return None


class _Off(AnyMode):
    has_unordered_loads = False

    def get_handshake_metadata(self) -> object:  # type: ignore[override,unused-ignore]
        return NoRank(self.failure) if self.failure else None

    def set_xfer_handshake_metadata_pp_aware(self, *args: object, **kwargs: object) -> None:
        pass

    def get_num_new_matched_tokens(
        self, *args: object, **kwargs: object
    ) -> tuple[int | None, bool]:
        return 0, False

    def build_connector_meta(self, *args: object, **kwargs: object) -> KVConnectorMetadata:
        return NoPlan()

    def request_finished(self, *args: object, **kwargs: object) -> tuple[bool, None]:
        return False, None

    request_finished_all_groups = request_finished


def _do_nothing(self: object, *args: object, **kwargs: object) -> None:
    pass


# The hooks that this release requires and _Off lacks do nothing. The classes of all modes have one
# name, by which MultiConnector finds their statistics.
_members = {**dict.fromkeys(_Off.__abstractmethods__, _do_nothing), "__module__": __name__}
OrbitKVConnector: type[AnyMode] = type("OrbitKVConnector", (_Off,), _members)
