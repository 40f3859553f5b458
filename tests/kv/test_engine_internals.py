"""tools/tidy-engines keeps frame searches, patches and private names in one package."""

import re
import shutil
import subprocess

import pytest
from kvharness import ROOT


@pytest.mark.parametrize(
    ("code", "fault"),
    [
        ("from .._adapter.frames import of_callers as find", "searches stack frames"),
        ("sys._getframe(1)", "searches stack frames"),
        ("inspect.stack()[1].frame.f_locals", "searches stack frames"),
        ("setattr(core, 'step', step)", "patches the engine"),
        ("manager._load_adapter = load", "is a private name"),
        ("print(self._vllm_config)", "is a private name"),
    ],
)
def test_only_internals_reach_into_an_engine(tmp_path, code, fault):
    (tmp_path / "patches.md").write_text("## vLLM\n`hook` wraps `step`.")
    command = [ROOT / "tools/tidy-engines", tmp_path, tmp_path / "patches.md"]
    (tmp_path / "vllm/_internals").mkdir(parents=True)
    (tmp_path / "vllm/_internals/hook.py").write_text(code)
    subprocess.run(command, check=True)
    (tmp_path / "vllm/_hook.py").write_text(code)
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1
    assert "vllm/_hook.py:1:" in done.stdout and fault in done.stdout


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("def slow(core): core.step = None", "hook.slow"),
        ("def find(): return from_caller('Scheduler')", "hook.find"),
        ("def free(scheduler): scheduler._reserved.clear()", "hook.free"),
        ("class View:\n def stop(self): del self.core.step", "hook.View.stop"),
        ("class Mode(TorchFunctionMode): pass", "hook.Mode"),
        ("def install(): add(Hook(after, f'{SCHEDULER}.flush', print))", "flush"),
    ],
)
def test_the_manual_lists_exactly_the_patches_that_exist(tmp_path, code, name):
    def check(text):
        (tmp_path / "patches.md").write_text(text)
        command = [ROOT / "tools/tidy-engines", tmp_path, tmp_path / "patches.md"]
        done = subprocess.run(command, capture_output=True, text=True)
        return done.returncode, done.stdout

    (tmp_path / "vllm/_internals").mkdir(parents=True)
    (tmp_path / "vllm/_internals/hook.py").write_text(code)
    assert check(f"## vLLM\n`{name}`")[0] == 0
    status, output = check(f"## vLLM\n`hook.removed`\n## SGLang\n`{name}`")
    assert status == 1
    assert f"list `{name}` in" in output and "`hook.removed`, which does not exist" in output


@pytest.mark.parametrize(
    "code",
    [
        "from .._internals.names import ANY",
        "from .. import _internals",
        "import orbitkv.vllm._internals.names",
        "def late():\n from .._common import shared",
    ],
)
def test_basic_mode_imports_no_internals(tmp_path, code):
    for folder in "_basic", "_common":
        (tmp_path / "vllm" / folder).mkdir(parents=True)
    (tmp_path / "vllm/_common/shared.py").write_text("from .._internals import names")
    command = [ROOT / "tools/tidy-engines", tmp_path]
    (tmp_path / "vllm/_basic/side.py").write_text("if TYPE_CHECKING:\n from .. import _internals")
    subprocess.run(command, check=True)
    (tmp_path / "vllm/_basic/side.py").write_text(code)
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1 and "must not import _internals" in done.stdout


def test_only_its_owner_writes_a_position(tmp_path):
    folder = tmp_path / "vllm/_scheduler"
    folder.mkdir(parents=True)
    shutil.copy(ROOT / "python/orbitkv/vllm/_scheduler/positions.py", folder)
    for name in "saves.py", "loads.py":
        (folder / name).write_text("prompt.offered.saved_tokens += 1")
    done = subprocess.run([ROOT / "tools/tidy-engines", tmp_path], capture_output=True, text=True)
    assert done.returncode == 1 and "1 faults" in done.stdout
    assert "loads.py:1: only saves.py may write saved_tokens" in done.stdout


def test_the_extra_has_the_supported_releases_of_vllm():
    source = (ROOT / "python/orbitkv/vllm/_internals/release.py").read_text()
    oldest, newest = re.search(r"_NEWEST = \(0, (\d+)\), \(0, (\d+)\)", source).groups()
    assert f'["vllm>=0.{oldest},<0.{int(newest) + 1}"]' in (ROOT / "pyproject.toml").read_text()
