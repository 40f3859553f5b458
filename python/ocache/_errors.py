"""The exceptions, and which gRPC status code becomes which."""

from __future__ import annotations

NOT_FOUND = 5


class Error(Exception):
    """The base of all errors of this package. `code` is the gRPC status code."""

    code = 2


class InvalidArgument(Error, ValueError):
    """A key, address or option is not valid. Nothing was changed."""

    code = 3


class Timeout(Error, TimeoutError):
    """The deadline passed. A write may or may not have taken effect."""

    code = 4


class PermissionDenied(Error):
    """The token does not allow this call."""

    code = 7


class ResourceExhausted(Error):
    """A limit was reached: the value is too large, or the node is overloaded."""

    code = 8


class ConditionFailed(Error):
    """The condition of a write does not hold. Nothing was changed."""

    code = 9


class Unavailable(Error, ConnectionError):
    """No node could serve the call. A write may or may not have taken effect."""

    code = 14


class Unauthenticated(Error):
    """The token is missing or wrong."""

    code = 16


class BatchError(Error):
    """Some writes of a batch failed. `errors` has their keys; the others took effect."""

    def __init__(self, errors: dict[str, Error], versions: dict[str, int]) -> None:
        super().__init__(errors, versions)
        self.errors = errors
        self.versions = versions

    def __str__(self) -> str:
        key, error = next(iter(self.errors.items()))
        total = len(self.errors) + len(self.versions)
        return f"{len(self.errors)} of {total} writes failed, such as {key!r}: {error}"


_BY_CODE = {kind.code: kind for kind in Error.__subclasses__() if kind is not BatchError}


def error_of(code: int, message: bytes) -> Error:
    error = _BY_CODE.get(code, Error)(message.decode(errors="replace"))
    error.code = code
    return error
