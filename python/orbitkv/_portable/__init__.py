"""Portable blocks, which engines of other kinds or with other numbers of ranks can load."""
