"""Makes the checkout's Python package, test harness and `rounds` importable. Import it first."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / folder) for folder in ("python", "tests/kv", "tests/kv/engine/support")]
sys.path.append(str(ROOT / "bench"))
