"""Request traces: one JSON object a line, whose `hash_ids` name the blocks of a prompt."""

from __future__ import annotations

import codecs
import gzip
import hashlib
import json
import sys
import zlib
from pathlib import Path

from ._manager import Failure


def _read_text(path: str) -> str:
    try:
        data = sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes()
        data = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
    except (OSError, EOFError, zlib.error) as error:
        raise Failure(f"cannot read {path}: {getattr(error, 'strerror', None) or error}") from None
    utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if utf16 else "utf-8-sig", errors="surrogateescape")


def _chain(line: str) -> list[bytes]:
    request = json.loads(line)
    ids = request.get("hash_ids") if isinstance(request, dict) else None
    if not isinstance(ids, list) or not all(type(each) in (int, str) for each in ids):
        raise ValueError('expected an object with a list of integers or strings in "hash_ids"')
    hashes = [b""]
    for each in ids:
        hashes.append(hashlib.sha256(hashes[-1] + ascii(each).encode()).digest())
    return hashes[1:]


def read_trace(path: str) -> list[list[bytes]]:
    """The chained hashes of each request."""
    requests = []
    lines = _read_text(path).replace("\r\n", "\n").replace("\r", "\n").split("\n")
    for number, line in enumerate(lines, 1):
        try:
            if line.strip():
                requests.append(_chain(line.strip()))
        except json.JSONDecodeError as error:
            raise Failure(
                f"{path}, line {number}: not JSON ({error.msg}); a trace has one JSON object on "
                "each line (jq -c '.[]' converts an array)"
            ) from None
        except (ValueError, RecursionError) as error:
            raise Failure(f"{path}, line {number}: {error}") from None
    if not any(requests):
        raise Failure(f"{path} has no request with blocks")
    return requests
