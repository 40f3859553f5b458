"""A Redis client that shows replies as they are, and the paths of Valkey's programs."""

import fcntl
import os
import socket
import termios

from harness import ROOT, wait_for

PORT = ("-listen-resp", "127.0.0.1:0")
TIMEOUT_S = 120
MARK = "\U0010ffffG5yjGQQV1ekn".encode()  # in the stored names of other databases and binary keys


class Error(str):
    """An error reply."""


def valkey(program):
    """`tools/deps valkey` installs them."""
    return os.path.join(ROOT, ".deps", "bin", f"valkey-{program}")


def encode(*args):
    parts = [a if isinstance(a, bytes) else str(a).encode() for a in args]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts)


class Conn:
    """Simple strings are str, bulk strings bytes, and both kinds of null None."""

    def __init__(self, port, wrap=None):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if wrap:
            self.socket = wrap(self.socket)
        self.file = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.file.close()
        self.socket.close()

    def __call__(self, *args):
        return self.pipeline([args])[0]

    def send(self, data):
        self.socket.sendall(data)

    def send_and_wait(self, data):
        """Until the server's kernel has all of it: closing may discard what is still unsent."""
        self.send(data)
        wait_for(
            lambda: fcntl.ioctl(self.socket, termios.TIOCOUTQ, bytes(4)) == bytes(4), TIMEOUT_S
        )

    def pipeline(self, commands):
        """Sends everything before it reads anything, as most clients do."""
        self.send(b"".join(encode(*c) for c in commands))
        return [self.read() for _ in commands]

    def read(self):
        line = self.file.readline()
        assert line.endswith(b"\r\n"), f"no reply: {line}"
        kind, text = chr(line[0]), line[1:-2].decode()
        if kind in "+-":
            return text if kind == "+" else Error(text)
        if kind == "_" or (kind in "$*" and text == "-1"):
            return None
        if kind in "$=":
            value = self.file.read(int(text))
            assert self.file.read(2) == b"\r\n"
            return value
        if kind == "%":
            return {self.read(): self.read() for _ in range(int(text))}
        assert kind in ":*", line
        return int(text) if kind == ":" else [self.read() for _ in range(int(text))]

    def rest(self):
        """What comes until the connection ends."""
        try:
            return self.file.read()
        except ConnectionError:
            return b""

    def scan(self, *options):
        cursor, keys = b"0", []
        while True:
            cursor, page = self("SCAN", cursor, *options)
            keys += page
            if cursor == b"0":
                return keys
