"""Operations of libocache as objects that a coroutine can wait for.

The callbacks run on libocache's thread. They only copy bytes and wake the caller; user code, such
as a file's `read`, never runs there, and neither do Python's signal handlers. A blocking call
that streams nothing has no callback at all.
"""

from __future__ import annotations

import abc
import asyncio
import collections
import contextlib
import ctypes
import itertools
import os
import queue
import threading
import time
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar

from . import _native as native
from ._errors import Error, ResourceExhausted, Timeout, Unauthenticated, Unavailable, error_of

T = TypeVar("T")


class Waiter(Protocol):
    """All that differs between the blocking client and the asyncio client."""

    @staticmethod
    def call(session: Session, parse: Callable[[native.Result], T]) -> Operation[T]:
        """An operation that streams nothing."""

    def wake(self) -> None:
        """Ends the current or the next wait. Any thread may call it."""

    async def wait(self) -> None: ...

    async def run(self, function: Callable[..., T], *args: Any) -> T:
        """Calls a function that may block."""


class ThreadWaiter:
    """Blocks the thread, so its coroutines never suspend."""

    def __init__(self) -> None:
        self._wakes: queue.SimpleQueue[None] = queue.SimpleQueue()

    @staticmethod
    def call(session: Session, parse: Callable[[native.Result], T]) -> Operation[T]:
        return BlockingCall(session, parse)

    def wake(self) -> None:
        if self._wakes.empty():
            self._wakes.put(None)

    async def wait(self) -> None:
        self._wakes.get()

    async def run(self, function: Callable[..., T], *args: Any) -> T:
        return function(*args)


class LoopWaiter:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._event = asyncio.Event()

    @staticmethod
    def call(session: Session, parse: Callable[[native.Result], T]) -> Operation[T]:
        return Call(session, LoopWaiter(), parse)

    def wake(self) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed, so nobody waits
            self._loop.call_soon_threadsafe(self._event.set)

    async def wait(self) -> None:
        await self._event.wait()
        self._event.clear()

    async def run(self, function: Callable[..., T], *args: Any) -> T:
        return await asyncio.to_thread(function, *args)


def remaining_ms(deadline: float) -> int:
    left = deadline - time.monotonic()
    if left <= 0:
        raise Timeout("deadline exceeded")
    return int(left * 1000) + 1


class Session:
    """A client of libocache. It belongs to the process that made it."""

    def __init__(self, config: native.Config, token: bytes | None) -> None:
        self.pid = os.getpid()
        self.thread: int | None = None  # libocache's, once it has called back
        self._config = config
        self._token = token
        self.library = native.library()
        self._handle: int | None = None
        self._closed = False
        # Reentrant, because a signal handler or the garbage collector may make a call.
        self._lock = threading.RLock()

    @property
    def connected(self) -> bool:
        return self._handle is not None

    def connect(self, deadline: float) -> None:
        if not self._lock.acquire(timeout=remaining_ms(deadline) / 1000):
            raise Timeout("deadline exceeded while connecting")
        try:
            self._check_open()
            if self._handle is None:
                self._handle = self._detect(deadline)
        finally:
            self._lock.release()

    def _detect(self, deadline: float) -> int | None:
        """Unlike libocache's automatic mode, this never takes an outage for a standalone node."""
        try:
            return self._new(self._config.mode, deadline)
        except (Unavailable, Timeout, Unauthenticated):
            raise
        except Error as error:
            if self._config.addr_count > 1:
                raise Error(f"cannot use these addresses as one cluster: {error}") from None
        return self._new(native.MODE_SIMPLE, deadline)

    def _new(self, mode: int, deadline: float) -> int | None:
        config = native.Config.from_buffer_copy(self._config)
        config.mode, config.detect_ms = mode, remaining_ms(deadline)
        handle, failure = ctypes.c_void_p(), native.Failure()
        if self.library.ocache_client_new_with_token(
            ctypes.byref(config), self._token, ctypes.byref(handle), ctypes.byref(failure)
        ):
            message = failure.message.removeprefix(b"no node reported a cluster: ")
            if failure.code in (Unavailable.code, Timeout.code, Unauthenticated.code):
                raise error_of(failure.code, message)
            raise Error(message.decode(errors="replace"))  # the code of a file is not a key's
        return handle.value

    def _check_open(self) -> None:
        if self._closed:
            raise Error("the client is closed")

    def invoke(self, name: str, *args: object) -> Any:
        """Calls a function of libocache that returns at once."""
        with self._lock:
            self._check_open()
            return getattr(self.library, name)(self._handle, *args)

    def start(self, name: str, *args: object) -> int:
        """The number of a new operation, or 0 and refusal() has the cause.

        If it raises, as a signal handler can make it do, the operation may have started.
        """
        with self._lock:
            number: int = 0 if self._closed else getattr(self.library, name)(self._handle, *args)
        return number

    def refusal(self) -> Error:
        return Error("the client is closed") if self._closed else ResourceExhausted("out of memory")

    def nudge(self, name: str, *args: object) -> None:
        """As invoke(), for an operation in flight, which `close` ends by itself."""
        if self.pid == os.getpid():
            with self._lock:
                if not self._closed and getattr(self.library, name)(self._handle, *args):
                    raise MemoryError

    def close(self) -> None:
        if self.pid != os.getpid():
            return  # the thread and the connections are the parent's
        if self.thread == threading.get_ident():  # the garbage collector ran in a callback
            self.thread = None
            threading.Thread(target=self.close).start()
            return
        with self._lock:
            self._closed = True
            handle, self._handle = self._handle, None
        self.library.ocache_client_free(handle)


class Operation(abc.ABC, Generic[T]):
    """Leaving its `with` block cancels it unless it is done."""

    @abc.abstractmethod
    def start(self, name: str, *args: object) -> Operation[T]: ...

    @abc.abstractmethod
    async def result(self) -> T: ...

    def __enter__(self) -> Operation[T]:
        return self

    @abc.abstractmethod
    def __exit__(self, *exception: object) -> None: ...


class BlockingCall(Operation[T]):
    """Waits in libocache. A callback would need the GIL, which costs several thread switches."""

    def __init__(self, session: Session, parse: Callable[[native.Result], T]) -> None:
        self._session, self._parse = session, parse
        self._address: int | None = None  # of the result

    def start(self, name: str, *args: object) -> BlockingCall[T]:
        library = self._session.library
        self._future = future = library.ocache_future_new()
        if not future:
            raise ResourceExhausted("out of memory")
        _borrowed[future] = args
        operation = self._session.start(name, *args, library.ocache_future_done, future)
        if not operation:
            self._free()
            raise self._session.refusal()
        self._id = operation
        return self

    def _wait(self) -> int:
        while not self._address:  # Signal handlers run between the waits.
            self._address = self._session.library.ocache_future_wait(self._future)
        return self._address

    def _free(self) -> None:
        del _borrowed[self._future]
        self._session.library.ocache_future_free(self._future)

    async def result(self) -> T:
        result = native.Result.from_address(self._wait())
        if result.code:
            raise error_of(result.code, result.message)
        return self._parse(result)

    def __exit__(self, *exception: object) -> None:
        if not self._address:
            if self._session.pid != os.getpid():
                return
            self._session.nudge("ocache_cancel", self._id)
            self._wait()
        self._free()


class Call(Operation[T]):
    """Its callbacks wake a waiter."""

    def __init__(
        self, session: Session, waiter: Waiter, parse: Callable[[native.Result], T]
    ) -> None:
        self.session = session
        self.waiter = waiter
        self.done = False
        # Of a download, what has arrived. Of an upload, what is to be sent; empty bytes end it.
        self.chunks: collections.deque[bytes] = collections.deque()
        self._sent = 0  # of chunks[0]
        self._parse = parse
        self._id = 0
        self._value: T
        self._error: BaseException | None = None

    def start(self, name: str, *args: object) -> Call[T]:
        self._args = args  # libocache borrows a put's value until the end
        number = next(_numbers)
        _calls[number] = self
        self._id = self.session.start(name, *args, _on_done, number)
        if not self._id:
            del _calls[number]
            raise self.session.refusal()
        return self

    def __enter__(self) -> Call[T]:
        return self

    def __exit__(self, *exception: object) -> None:
        self.nudge("ocache_cancel")

    def nudge(self, name: str, *args: int) -> None:
        if not self.done:
            self.session.nudge(name, self._id, *args)

    async def result(self) -> T:
        while not self.done:
            await self.waiter.wait()
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None  # its traceback refers to this call
        return self._value

    def finish(self, result: native.Result) -> None:
        self.session.thread = threading.get_ident()
        try:
            if result.code:
                self._error = self._error or error_of(result.code, result.message)
            else:
                self._value = self._parse(result)
        except Exception as error:
            self._error = error
        self.done = True
        self.waiter.wake()

    def read(self, buffer: int, room: int) -> int:
        if not self.chunks:
            return native.READ_LATER
        part = self.chunks[0][self._sent : self._sent + room]
        ctypes.memmove(buffer, part, len(part))
        self._sent += len(part)
        if self._sent == len(self.chunks[0]):
            self._sent = 0
            self.chunks.popleft()
            self.waiter.wake()
        return len(part)


_numbers = itertools.count(1)
_calls: dict[int, Call[Any]] = {}
# By future: the arguments, because libocache borrows a put's value until the end. An interrupt
# just outside a call's `with` block leaves its entry here, which wastes memory but is safe.
_borrowed: dict[int, object] = {}


def _done(number: int, result: int) -> None:
    _calls.pop(number).finish(native.Result.from_address(result))


# ctypes would turn an exception into an arbitrary result, which could mean success.
def _read(number: int, buffer: int, room: int) -> int:
    try:
        return _calls[number].read(buffer, room)
    except BaseException:
        return -1


def _piece(number: int, data: int, length: int) -> int:
    try:
        call = _calls[number]
        call.chunks.append(native.bytes_at(data, length))
        call.waiter.wake()
    except BaseException:
        return 1
    return 0


_on_done, on_read, on_piece = native.DoneFn(_done), native.ReadFn(_read), native.WriteFn(_piece)
