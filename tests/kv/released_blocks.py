"""The blocks in released/. A release's own package saves them. usage: SOCKET HOST PORTABLE"""

import functools
import hashlib
import importlib
import json
import sys

import orbitkv


def content(name, size):
    lines = (f"{name} {at}".encode().ljust(256, b".") for at in range(size // 256 + 1))
    return b"".join(lines)[:size]


def chains(cache, host, portable):
    """Yields a namespace, keys, their data, and a function that saves them."""
    for size, count in (1, 3), (1000, 40), (70_000, 5):
        blocks = cache.namespace(f"model {size}", size)
        keys = [hashlib.sha256(f"{host} {n}".encode()).digest() for n in range(count)]
        data = b"".join(content(key.hex(), size) for key in keys)
        yield blocks, keys, data, functools.partial(blocks.save, keys, data)
    if portable:
        module = importlib.import_module("orbitkv._portable")
        if hasattr(module, "__path__"):  # It was one file at first.
            module = importlib.import_module("orbitkv._portable.format")
        cells = module.cells_of(range(4), range(3))
        form = module.Form("engines", dict.fromkeys(cells, 512))
        blocks = cache.namespace(json.dumps(form.identity), form.slot_bytes)
        keys = module.keys_after(module.first_parent(host), range(192), 64)

        def of(head, layer, block):
            return content(f"{host} head {head} layer {layer} block {block}", 512)

        def save():
            for heads in range(2), range(2, 4):
                own = module.cells_of(heads, range(3))
                memory = {c: b"".join(of(*c, block) for block in range(3)) for c in own}
                pieces = {c: orbitkv.Piece(memory[c], 512) for c in own}
                for layout in module.layouts_of(pieces, form.runs(own)):
                    with blocks.start_save(keys, layout, range(3)) as operation:
                        saved = operation.wait()
            return saved

        data = b"".join(of(h, n, b) for b in range(3) for h in range(4) for n in range(3))
        yield blocks, keys, data, save


if __name__ == "__main__":
    with orbitkv.connect(sys.argv[1], timeout=30) as cache:
        count = 0
        for _, keys, _, save in chains(cache, sys.argv[2], sys.argv[3] == "True"):
            assert save() == len(keys)
            count += len(keys)
        print(count)
