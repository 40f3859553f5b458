"""Client of the OCache object cache."""

from ._errors import Error

__all__ = ["Error"]
