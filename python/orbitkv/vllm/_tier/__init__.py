"""The secondary tier. It runs in vLLM's scheduler, and uses nothing of the connector."""
