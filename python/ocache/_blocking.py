"""The blocking client: AsyncClient's coroutines with a waiter that blocks instead of suspending."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Concatenate, ParamSpec, TypeVar

from ._arguments import Tls
from ._call import ThreadWaiter
from ._client import AsyncClient
from ._files import Path

P = ParamSpec("P")
T = TypeVar("T")


class _Unsuspended(AsyncClient):
    _waiter = ThreadWaiter


def _finish(awaitable: Awaitable[T]) -> T:
    try:
        next(awaitable.__await__())
    except StopIteration as stop:
        value: T = stop.value
        return value
    raise AssertionError("a blocking call was suspended")


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Awaitable[T]],
) -> Callable[Concatenate[Client, P], T]:
    @functools.wraps(method)
    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _finish(method(self._client, *args, **kwargs))

    return call


class Client:
    """A client of one node or one cluster. It connects at its first call.

    It has the arguments and methods of AsyncClient. Any number of threads may use it at once.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] = "localhost:9000",
        *,
        timeout: float = 30.0,
        tls: bool | Tls = False,
        token: str | None = None,
        token_file: Path | None = None,
        route: bool = True,
        max_value_bytes: int = 1 << 30,
    ) -> None:
        self._client = _Unsuspended(
            addresses,
            timeout=timeout,
            tls=tls,
            token=token,
            token_file=token_file,
            route=route,
            max_value_bytes=max_value_bytes,
        )

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    close = _blocking(AsyncClient.close)
    get = _blocking(AsyncClient.get)
    get_versioned = _blocking(AsyncClient.get_versioned)
    stat = _blocking(AsyncClient.stat)
    exists = _blocking(AsyncClient.exists)
    put = _blocking(AsyncClient.put)
    delete = _blocking(AsyncClient.delete)
    set_ttl = _blocking(AsyncClient.set_ttl)
    put_file = _blocking(AsyncClient.put_file)
    get_file = _blocking(AsyncClient.get_file)
    get_many = _blocking(AsyncClient.get_many)
    put_many = _blocking(AsyncClient.put_many)
    delete_many = _blocking(AsyncClient.delete_many)
    delete_prefix = _blocking(AsyncClient.delete_prefix)

    def keys(
        self,
        prefix: str = "",
        *,
        after: str = "",
        allow_partial: bool = False,
        timeout: float | None = None,
    ) -> Iterator[str]:
        """The keys with a prefix that sort after `after`, in byte order. `timeout` is per page."""
        pages = self._client._pages(prefix, after, allow_partial, timeout)
        return itertools.chain.from_iterable(iter(lambda: _finish(anext(pages, None)), None))
