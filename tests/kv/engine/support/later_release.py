"""Makes the installed vLLM look like a release that the connector does not know.

As a kv_connector_module_path, it gives the connector of the time when 0.35 was the newest release.
The functions are for `before_start` of traffic_driver.py.
"""

import dataclasses
import importlib
import importlib.util
import logging
import sys


def import_after(change):
    """Chooses the mode again. `change` gets the modules `names` and `release` first."""
    for name in [name for name in sys.modules if name.startswith("orbitkv.vllm")]:
        del sys.modules[name]
    logging.getLogger("orbitkv").handlers.clear()
    spec = importlib.util.find_spec("orbitkv.vllm")
    package = sys.modules["orbitkv.vllm"] = importlib.util.module_from_spec(spec)
    change(*(importlib.import_module(f"orbitkv.vllm._internals.{n}") for n in ("names", "release")))
    spec.loader.exec_module(package)
    return package


def knowing_only_0_35():
    return import_after(lambda names, release: setattr(release, "_NEWEST", (0, 35)))


def called(version):
    """Only its version differs."""
    import vllm

    vllm.__version__ = version
    import_after(lambda names, release: None)


def with_every_name():
    called("0.99.0")


def built_without_tags():
    called("0.1.dev7")


def called_0_32():
    called("0.32.0")


def called_0_23():
    called("0.23.0")


def with_a_new_setting():
    from vllm.config import CacheConfig

    field = dataclasses.field(default=False)
    field.name, field._field_type = "share_layers", dataclasses._FIELD
    CacheConfig.__dataclass_fields__[field.name], CacheConfig.share_layers = field, True
    knowing_only_0_35()


def with_a_new_required_hook():
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

    def hook(self):
        pass

    hook.__isabstractmethod__, KVConnectorBase_V1.new_hook = True, hook
    KVConnectorBase_V1.__abstractmethods__ |= {"new_hook"}
    import_after(lambda names, release: None)


def __getattr__(name):
    """`without_TABLE` adds a name that vLLM lacks to that list of names.py."""
    if name == "OrbitKVConnector":
        globals()[name] = knowing_only_0_35().OrbitKVConnector
        return globals()[name]
    if not name.startswith("without_"):
        raise AttributeError(name)

    def change(names, release):
        getattr(names, name.removeprefix("without_"))["vllm.v1.request"] = "removed_name"

    return lambda: import_after(change)
