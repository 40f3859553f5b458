"""The connector in vLLM's workers, which copy the blocks. Begin with side.py."""
