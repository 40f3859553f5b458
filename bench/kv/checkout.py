"""Makes the checkout's Python package and test harness importable. Import it before them."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / folder) for folder in ("python", "tests/kv", "tests/kv/engine/support")]
