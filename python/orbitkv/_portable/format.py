"""Format 1 of portable blocks: the order of the slots, the heads of each rank, and the keys.

Each KV head of each layer is one slot, called a cell. README.md has the format.
"""

from __future__ import annotations

import hashlib
import re
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, NoReturn

from .._client.errors import Error, RateLimitedLog
from .._client.layout import Layout, Piece
from .._client.native import MAX_SLOTS
from .._identity.model import digest

FORMAT = 1
BLOCK_TOKENS = 64
SHARE = "orbitkv.share"
EXACT, RANKS, ENGINES = MODES = ("exact", "ranks", "engines")

_log = RateLimitedLog()


def refuse(mode: str, feature: str, remedy: str = f"set {SHARE} to '{EXACT}'") -> NoReturn:
    raise Error(f"{SHARE} '{mode}' does not support {feature} ({remedy})")


class Cell(NamedTuple):
    """Both numbers are the model's, not a rank's. Cells sort in their stored order."""

    head: int
    layer: int


def cells_of(heads: Iterable[int], layers: Sequence[int]) -> list[Cell]:
    return [Cell(head, layer) for head in heads for layer in layers]


class Form:
    """The cells of one namespace's blocks, each with its size."""

    def __init__(self, mode: str, cell_bytes: Mapping[Cell, int]) -> None:
        if len(cell_bytes) > MAX_SLOTS:
            refuse(mode, f"{len(cell_bytes)} KV heads over all layers, only {MAX_SLOTS}")
        self._slots = {cell: slot for slot, cell in enumerate(sorted(cell_bytes))}
        self.slot_bytes = [cell_bytes[cell] for cell in self._slots]
        self.identity = {"share": mode, "format": FORMAT, "part": digest(list(self._slots))[:32]}

    def runs(self, cells: Iterable[Cell]) -> list[range]:
        """Their slots. A tensor rank has one run, and a pipeline stage has one for each head."""
        runs: list[range] = []
        for slot in sorted(self._slots[cell] for cell in cells):
            if runs and runs[-1].stop == slot:
                runs[-1] = range(runs[-1].start, slot + 1)
            else:
                runs.append(range(slot, slot + 1))
        return runs


def layouts_of(pieces: Mapping[Cell, Piece], runs: Sequence[range]) -> list[Layout]:
    """`runs` are the slots of these cells."""
    ordered = (pieces[cell] for cell in sorted(pieces))
    return [Layout([next(ordered) for _ in run], run.start) for run in runs]


# Heads and ranks.


def layer_number(module_name: str) -> int | None:
    numbers = re.findall(r"\.(\d+)(?=\.|$)", module_name)
    return int(numbers[0]) if len(numbers) == 1 else None


def total_kv_heads(model: Any, attention_name: str) -> int | None:
    """The layer's KV head count over all ranks, or None if its modules do not declare one."""
    try:
        parent = model.get_submodule(attention_name.rpartition(".")[0])
    except AttributeError:
        return None
    counts = {getattr(module, "total_num_kv_heads", 0) for module in parent.modules()} - {0}
    return counts.pop() if len(counts) == 1 else None


def heads_of_rank(
    mode: str, local_heads: int, model_heads: int | None, rank: int, ranks: int
) -> tuple[range, int]:
    """The indexes of a tensor rank's heads, and the total number of heads.

    Ranks count as replicas only if the model declares fewer heads than there are ranks.
    """
    if model_heads is None and local_heads == 1 and ranks > 1:
        _log.warn(
            "the model does not state its KV heads, so each rank stores its own; if it has "
            "fewer than %d, engines with other numbers of ranks share nothing",
            ranks,
        )
    total = model_heads or local_heads * ranks
    if local_heads * ranks != total and not (local_heads == 1 and ranks % total == 0):
        refuse(mode, f"{total} KV heads on {ranks} ranks that have {local_heads} each")
    first = rank * total // ranks
    return range(first, first + local_heads), total


# The keys of the mode "engines". They equal the hashes of SGLang's pages, which sees no tokens.


def first_parent(salt: str | None) -> bytes:
    if not salt:
        return b""
    text = salt.encode(errors="surrogatepass")
    label = b"sglang-cache-namespace-v1\0\1"
    return hashlib.sha256(label + struct.pack("<Q", len(text)) + text).digest()


def keys_after(parent: bytes, tokens: Sequence[int], block_tokens: int) -> list[bytes]:
    """The keys of the whole blocks among the tokens that follow `parent`."""
    keys, pack = [], struct.Struct(f"<{block_tokens}I").pack
    for end in range(block_tokens, len(tokens) + 1, block_tokens):
        parent = hashlib.sha256(parent + pack(*tokens[end - block_tokens : end])).digest()
        keys.append(parent)
    return keys
