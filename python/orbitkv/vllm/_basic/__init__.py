"""Basic mode and off mode, which use only the public hooks of vLLM. See ../README.md."""
