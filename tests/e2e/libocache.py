"""libocache's shared object for tests, in a process of its own: a fault of the library fails the test that caused it, and
cannot reach the memory of the tests that follow."""

import contextlib
import ctypes
import faulthandler
import os
import socket
import subprocess
import sys
from multiprocessing.connection import Connection

SIMPLE, CLUSTER = 1, 2  # enum ocache_mode
CALL_S = 120


class Config(ctypes.Structure):
    _fields_ = ([("addrs", ctypes.POINTER(ctypes.c_char_p)), ("addr_count", ctypes.c_size_t),
                 ("mode", ctypes.c_int), ("connections", ctypes.c_uint)] +
                [(n, ctypes.c_uint64) for n in ("connect_timeout_ms", "deadline_ms", "stall_ms",
                                                "keepalive_ms", "keepalive_timeout_ms",
                                                "max_value_bytes", "detect_ms")] +
                [("tls", ctypes.c_bool)] +
                [(n, ctypes.c_char_p) for n in ("tls_ca", "tls_cert", "tls_key", "tls_server_name",
                                                "token_file")] +
                [("topology_refresh_ms", ctypes.c_uint64)])


class Error(ctypes.Structure):
    _fields_ = [("code", ctypes.c_int), ("message", ctypes.c_char * 512)]


class Library:
    """A client through libocache's shared object."""

    def __init__(self, path, address, mode):
        self.so = ctypes.CDLL(path)
        self.so.ocache_client_addr_for.restype = ctypes.c_char_p
        self.client = ctypes.c_void_p()
        cfg, err = Config(), Error()
        cfg.addrs, cfg.addr_count, cfg.mode = (ctypes.c_char_p * 1)(address.encode()), 1, mode
        rv = self.so.ocache_client_new(ctypes.byref(cfg), ctypes.byref(self.client), ctypes.byref(err))
        assert rv == 0, err.message

    def address_for(self, key):
        k = key.encode()
        return self.so.ocache_client_addr_for(self.client, k, ctypes.c_size_t(len(k))).decode()

    def addresses_for(self, keys):
        return [self.address_for(key) for key in keys]

    def get(self, key):
        """The status code."""
        k, value, length = key.encode(), ctypes.c_void_p(), ctypes.c_size_t()
        rv = self.so.ocache_get(self.client, k, ctypes.c_size_t(len(k)), None, ctypes.byref(value),
                                ctypes.byref(length), None)
        if rv == 0:
            self.so.ocache_free(value)
        return rv

    def put(self, key, value):
        k = key.encode()
        return self.so.ocache_put(self.client, k, ctypes.c_size_t(len(k)), value,
                                  ctypes.c_size_t(len(value)), None, None)

    def values(self, keys):
        """The value of each key, or its status code."""
        found = []
        for k in map(str.encode, keys):
            value, length = ctypes.c_void_p(), ctypes.c_size_t()
            rv = self.so.ocache_get(self.client, k, ctypes.c_size_t(len(k)), None, ctypes.byref(value),
                                    ctypes.byref(length), None)
            found.append(rv or ctypes.string_at(value, length.value))
            self.so.ocache_free(value)
        return found

    def close(self):
        self.so.ocache_client_free(self.client)


class Remote:
    """The methods of the Library at the other end of `pipe`."""

    def __init__(self, pipe):
        self.pipe = pipe

    def answer(self):
        assert self.pipe.poll(CALL_S), "libocache does not return"
        return self.pipe.recv()

    def __getattr__(self, method):
        def call(*args):
            self.pipe.send((method, args))
            return self.answer()
        return call


@contextlib.contextmanager
def library(address, mode=CLUSTER):
    """Yields a client with the methods of Library."""
    from harness import binary  # here, so that the library's process loads no gRPC

    path = os.path.join(os.path.dirname(os.path.dirname(binary())), "client", "libocache.so")
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen([sys.executable, __file__, path, address, str(mode)], stdin=theirs)
    try:
        with Connection(ours.detach()) as pipe:
            remote = Remote(pipe)
            assert remote.answer() == "ready"
            yield remote
        assert process.wait(CALL_S) == 0
    finally:
        process.kill()
        process.wait()


def serve(path, address, mode):
    faulthandler.enable()
    pipe = Connection(sys.stdin.fileno())
    with contextlib.closing(Library(path, address, int(mode))) as lib, contextlib.suppress(EOFError):
        pipe.send("ready")
        while True:
            method, args = pipe.recv()
            pipe.send(getattr(lib, method)(*args))


if __name__ == "__main__":
    serve(*sys.argv[1:])
