"""If LAST_LOGITS names a file, vLLM and SGLang write the logits of each step's last token there."""

import os
from pathlib import Path

import torch


def record(module, inputs, output):
    logits = getattr(output, "next_token_logits", output)
    if type(module).__name__ == "LogitsProcessor" and logits is not None and len(logits):
        write(logits[-1])


def write(logits):
    path = Path(os.environ["LAST_LOGITS"])
    own = path.with_suffix(f".{os.getpid()}")  # Each tensor rank may have them.
    own.write_bytes(logits.float().numpy().tobytes())
    own.replace(path)


def install():
    if os.environ.get("LAST_LOGITS"):
        from orbitkv._identity.code_identity import LIBRARIES

        LIBRARIES.add(__name__)  # The hook changes no block, so it stays out of the identity.
        torch.nn.modules.module.register_module_forward_hook(record)
