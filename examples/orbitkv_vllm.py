"""Sends one long prompt to vLLM with the OrbitKV connector, and prints the time to first token.

Run it twice. The second engine restores the prefix, also if it uses another manager of the cluster:

    tools/engines run examples/orbitkv_vllm.py --socket /tmp/orbitkv-50055.sock
"""

from __future__ import annotations

import argparse
import json
import os
import time
from pathlib import Path
from typing import Any

from vllm import LLM, SamplingParams
from vllm.config import KVTransferConfig

PREFIX_TOKENS = 2048


def make_prompt(tokenizer: Any) -> list[int]:
    """A long list, and then a sentence that only the start of the list can complete."""
    facts = " ".join(f"Box {i} holds {i * 37 % 90 + 10} beads." for i in range(400))
    prefix = tokenizer.encode(f"The secret code is 4815162342. {facts}")[:PREFIX_TOKENS]
    return [*prefix, *tokenizer.encode(". The secret code is 48")]


def generate(llm: Any, prompt: list[int]) -> dict[str, Any]:
    engine, greedy = llm.llm_engine, SamplingParams(temperature=0, max_tokens=24, ignore_eos=True)
    start_s, first_token_s = time.perf_counter(), None
    engine.add_request("example", {"prompt_token_ids": prompt}, greedy)
    while engine.has_unfinished_requests():
        for output in engine.step():
            first_token_s = first_token_s or time.perf_counter() - start_s
            last = output
    return {
        "prompt_tokens": len(prompt),
        "cached_tokens": last.num_cached_tokens,
        "first_token_s": first_token_s,
        "tokens": list(last.outputs[0].token_ids),
        "text": last.outputs[0].text,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description="Sends one long prompt to vLLM.")
    parser.add_argument("--socket", help="the manager's socket")
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--report", type=Path, help="also write the result to this file, as JSON")
    args = parser.parse_args()

    # vLLM's worker processes need 400 MiB of /dev/shm, and Docker's default is 64 MiB.
    os.environ.setdefault("VLLM_ENABLE_V1_MULTIPROCESSING", "0")
    llm = LLM(
        args.model,
        dtype="float32",
        max_model_len=4096,
        kv_cache_memory_bytes=256 << 20,
        enforce_eager=True,
        kv_transfer_config=KVTransferConfig(
            kv_connector="OrbitKVConnector",
            kv_connector_module_path="orbitkv.vllm",
            kv_role="kv_both",
            kv_connector_extra_config={"orbitkv.bootstrap_socket": args.socket},
        ),
    )
    llm.generate("Warm up.", SamplingParams(temperature=0, max_tokens=2), use_tqdm=False)
    result = generate(llm, make_prompt(llm.get_tokenizer()))
    print(f"{result['cached_tokens']} of {result['prompt_tokens']} prompt tokens were cached")
    print(f"first token after {result['first_token_s']:.2f} s: {result['text']!r}")
    if args.report:
        args.report.write_text(json.dumps(result))


if __name__ == "__main__":
    main()
