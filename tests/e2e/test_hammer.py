"""What tools/hammer does after a failure. A script that fails on demand replaces the simulator."""

import subprocess
import sys
from pathlib import Path

HAMMER = Path(__file__).resolve().parents[2] / "tools/hammer"
# Its arguments are --first SEED --seeds COUNT.
SIMULATOR = """#!/bin/sh
echo "$2" >>"$0.ran"
test "$2" != 1 || test -e "$0.fixed" || exit 1
echo "simulator: $4 seeds"
"""


def test_a_long_run_goes_on_after_a_failure_and_resumes_with_only_that_piece(tmp_path):
    folder = tmp_path / "gcc/tests/sim/kv"
    folder.mkdir(parents=True)
    for name, text in (("sim_kv", SIMULATOR), ("sim_kv_planted", "#!/bin/sh\n")):
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    # Results are remembered by commit, so the tool gets a repository that nobody edits.
    repository = tmp_path / "repository"
    (repository / "tools").mkdir(parents=True)
    (repository / "tools/hammer").write_text(HAMMER.read_text())
    (repository / "tools/jobs").symlink_to(HAMMER.with_name("jobs"))
    git = ["git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@localhost"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run(
        [*git, "commit", "-q", "--no-gpg-sign", "--allow-empty", "-m", "Start"], check=True
    )

    def run(*more):
        (folder / "sim_kv.ran").write_text("")
        options = ["--out", tmp_path, *more, "--plane=kv", "--first=1", "--seeds=3000", "sim"]
        done = subprocess.run(
            [sys.executable, repository / "tools/hammer", *options], timeout=120, check=False
        )
        return done.returncode, sorted(map(int, (folder / "sim_kv.ran").read_text().split()))

    # The KV cache gets a third of the seeds, in pieces of 100.
    assert run() == (1, list(range(1, 1001, 100)))
    assert "| 900 seeds (1 pieces are missing) |" in (tmp_path / "long.md").read_text()

    (folder / "sim_kv.fixed").touch()
    assert run("--resume") == (0, [1])
    assert "| 1,000 seeds |" in (tmp_path / "long.md").read_text()

    assert run() == (0, list(range(1, 1001, 100)))
