"""Adds a span to a request's trace, through the tracer that vLLM has set up in this process."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def is_traced(request: Any) -> bool:
    """Without a client's `traceparent`, vLLM begins a trace only when its request ends."""
    return bool(getattr(request, "trace_headers", None))


def add_span(request: Any, began_ns: int, ended_ns: int | None, fields: Mapping[str, Any]) -> None:
    """Without `ended_ns`, it ends now. Another thread exports it."""
    from vllm.tracing import extract_trace_context, instrument_manual

    attributes = {f"orbitkv.{name}": value for name, value in fields.items()}
    context = extract_trace_context(request.trace_headers)
    instrument_manual("orbitkv_hit", began_ns, ended_ns, attributes, context)
