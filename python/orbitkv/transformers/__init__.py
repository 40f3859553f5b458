"""Shares the prefixes of a Hugging Face transformers model.

prefixes = PrefixCache(orbitkv.connect(), model)
past = prefixes.restore(input_ids)
output = model.generate(input_ids, past_key_values=past)
prefixes.save(input_ids, past)
"""

from ._prefixes import PrefixCache

__all__ = ["PrefixCache"]
