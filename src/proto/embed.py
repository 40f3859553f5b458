"""embed.py IN... OUT SYMBOL: the files' bytes as a C array, for what the build makes and a program carries."""
import sys

data = b"".join(open(name, "rb").read() for name in sys.argv[1:-2])
with open(sys.argv[-2], "w", encoding="ascii") as out:
    out.write(f"#include <stddef.h>\nconst unsigned char {sys.argv[-1]}[] = {{\n")
    for at in range(0, len(data), 16):
        out.write("    " + " ".join(f"0x{b:02x}," for b in data[at:at + 16]) + "\n")
    out.write(f"}};\nconst size_t {sys.argv[-1]}_bytes = {len(data)};\n")
