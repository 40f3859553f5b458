"""vLLM's plug-in entry point. With it, --kv-transfer-config needs no kv_connector_module_path."""

import contextlib


def register(name: str = "OrbitKVConnector", module: str = "orbitkv.vllm") -> None:
    """Every process of vLLM calls it, so it only notes a name, and imports no adapter."""
    # ValueError: the user has registered it, or vLLM loads its plug-ins again.
    with contextlib.suppress(ImportError, AttributeError, TypeError, ValueError):
        from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory

        KVConnectorFactory.register_connector(name, module, name)
