"""The KV cache manager's rows of docs/operations/listeners.md; see listeners.py."""

ROWS = []
