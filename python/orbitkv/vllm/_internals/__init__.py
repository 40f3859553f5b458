"""All that OrbitKV does to vLLM beyond its connector and tier interfaces.

Only this package searches vLLM's stack frames, patches it, or uses its private names. Each use
gives its reason and the public hook that would replace it. The start checks the names that
names.py lists for its features, and stops if one is missing. If a safeguard still cannot be
installed, the engine logs that, and does not save the blocks that the safeguard would protect.
"""
