"""Prints, as one line of JSON, the memory of the first N GPUs or why one has no descriptors.

The vLLM connector runs this as a program: a process that has used CUDA cannot fork its workers.
"""

from __future__ import annotations

import json
import sys

from .._client.errors import Error
from ._cuda import Gpu, why_no_descriptors


def _probe(count: int) -> dict[str, object]:
    try:
        gpus = [Gpu(ordinal) for ordinal in range(count)]
        for gpu in gpus:
            if reason := why_no_descriptors(gpu):
                return {"error": reason}
        return {"free_and_total_bytes": [gpu.memory() for gpu in gpus]}
    except Error as error:
        return {"error": str(error)}


if __name__ == "__main__":
    print(json.dumps(_probe(int(sys.argv[1]))))
