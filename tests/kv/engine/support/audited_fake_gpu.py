"""The connectors of audited_connector.py, on the fake driver."""

from audited_connector import Audit
from fake_gpu_connector import FakeGpuConnector, VirtualGpuConnector


class AuditedFakeGpuConnector(Audit, FakeGpuConnector):
    checks_saves = False


class AuditedVirtualGpuConnector(Audit, VirtualGpuConnector):
    checks_saves = False
