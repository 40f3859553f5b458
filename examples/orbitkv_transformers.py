"""Generates text with transformers, restoring the prompt's prefix if a manager has it.

Run it twice. The second process computes only the end of the prompt:

    tools/engines run examples/orbitkv_transformers.py --socket /tmp/orbitkv-50055.sock
"""

from __future__ import annotations

import argparse
import time

from transformers import AutoModelForCausalLM, AutoTokenizer

import orbitkv
from orbitkv.transformers import PrefixCache


def main() -> None:
    parser = argparse.ArgumentParser(description="Generates text from a long prompt.")
    parser.add_argument("--socket", help="the manager's socket")
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    args = parser.parse_args()

    cache = orbitkv.connect(args.socket)
    tokenizer = AutoTokenizer.from_pretrained(args.model)
    model = AutoModelForCausalLM.from_pretrained(args.model, dtype="float32")
    prefixes = PrefixCache(cache, model)
    facts = " ".join(f"Box {i} holds {(i * 37 + 58) % 90 + 10} beads." for i in range(60))
    inputs = tokenizer(f"{facts} Now the list again. Box 0 holds", return_tensors="pt")
    length = inputs.input_ids.shape[1]

    start_s = time.perf_counter()
    past = prefixes.restore(inputs.input_ids)
    print(f"{past.get_seq_length()} of {length} prompt tokens were cached")
    output = model.generate(**inputs, past_key_values=past, max_new_tokens=12, do_sample=False)
    print(f"generated in {time.perf_counter() - start_s:.2f} s:")
    print(repr(tokenizer.decode(output[0, length:])))
    prefixes.save(output, past)


if __name__ == "__main__":
    main()
