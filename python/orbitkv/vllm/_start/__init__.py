"""The start of an engine: its options, what is refused, and the identity of its blocks."""
