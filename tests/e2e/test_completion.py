"""The completion scripts, each in its own shell: words are typed and the shell is asked what may follow."""

import os
import pty
import re
import select
import shutil
import subprocess
import time

import pytest

from cli import tool
from harness import binary

PROGRAMS = os.path.dirname(binary())

# What is typed (the last word is to be completed), words that must be offered, words that must not.
CASES = [
    ("ocache -syn", {"-sync", "-sync-interval"}, {"-disk"}),
    ("ocache -sync al", {"always"}, {"none", "-sync"}),
    ("ocache -sync ", {"none", "interval", "always"}, {"-disk"}),
    ("ocache -ttl 7 -log-format ", {"text", "json"}, set()),
    ("ocache -completion ", {"bash", "zsh", "fish"}, set()),
    ("ocachecli ", {"put", "get", "del", "list", "cluster", "bench", "completion", "version"}, {"topology"}),
    ("ocachecli pu", {"put"}, {"get"}),
    ("ocachecli cluster ", {"topology", "node", "epoch", "owner", "watch", "forget", "leave"}, {"put"}),
    ("ocachecli --addr h:1 cluster t", {"topology"}, {"node"}),
    ("ocachecli completion ", {"bash", "zsh", "fish"}, set()),
    ("ocachecli bench --distribution ", {"uniform", "zipfian"}, {"topology"}),
    ("ocachecli put k --t", {"--ttl", "--timeout"}, {"--start"}),
    ("ocachecli get k --st", {"--start"}, {"--ttl"}),
    ("ocachecli list --", {"--prefix", "--limit", "--allow-partial", "--json", "--addr", "--mode"}, {"--ttl", "--num-ops"}),
]
# As bash splits it, and zsh and fish do not.
EQUALS = [
    ("ocache -sync=al", {"always"}, {"none"}),
    ("ocachecli bench --distribution=z", {"zipfian"}, {"uniform"}),
    ("ocachecli list --json=", {"true", "false"}, set()),
]
IDS = [c[0] for c in CASES]


def script(program, shell):
    command = [binary(), "-completion", shell] if program == "ocache" else [tool("ocachecli"), "completion", shell]
    r = subprocess.run(command, capture_output=True, text=True, timeout=30)
    assert r.returncode == 0 and r.stderr == ""
    return r.stdout


def need(shell):
    path = shutil.which(shell)
    if path is None:
        pytest.fail(f"no {shell}")
    return path


def environment(tmp_path):
    """A shell of nobody: no files of the user's, the programs of the build in the path."""
    return {"HOME": str(tmp_path), "TERM": "dumb", "LC_ALL": "C.UTF-8", "XDG_CONFIG_HOME": str(tmp_path / "c"),
            "XDG_DATA_HOME": str(tmp_path / "d"), "PATH": PROGRAMS + os.pathsep + os.environ["PATH"]}


def check(typed, offered, must, must_not):
    assert must <= offered, f"{typed!r} offers {sorted(offered)}"
    assert not must_not & offered, f"{typed!r} offers {sorted(offered)}"


# ---- bash ----

def bash_offers(tmp_path, typed):
    """Calls the function as bash calls it, with the words as bash splits them."""
    words = re.findall(r"=|[^\s=]+", typed)
    if typed.endswith(" "):
        words.append("")
    program = words[0]
    (tmp_path / "s.bash").write_text(script(program, "bash"))
    run = ('source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); "$(complete -p "$1" | sed "s/.*-F //;s/ .*//")"; '
           'printf "%s\\n" "${COMPREPLY[@]}"')
    r = subprocess.run([need("bash"), "--norc", "-u", "-c", run, str(tmp_path / "s.bash"), *words], cwd=tmp_path,
                       env=environment(tmp_path), capture_output=True, text=True, timeout=30)
    assert r.returncode == 0 and r.stderr == "", r.stderr
    return set(r.stdout.split("\n")) - {""}


@pytest.mark.parametrize("typed,must,must_not", CASES + EQUALS, ids=IDS + [c[0] for c in EQUALS])
def test_bash(tmp_path, typed, must, must_not):
    check(typed, bash_offers(tmp_path, typed), must, must_not)


def test_bash_paths(tmp_path):
    (tmp_path / "a folder").mkdir()
    (tmp_path / "a file").write_text("")
    assert bash_offers(tmp_path, "ocache -disk a") == {"a folder"}
    assert bash_offers(tmp_path, "ocache -config a") == {"a folder", "a file"}
    assert bash_offers(tmp_path, "ocachecli get k -o ") >= {"a folder", "a file"}
    # A value that may be anything offers nothing, not even flags.
    assert bash_offers(tmp_path, "ocache -ttl ") == set()


class Terminal:
    """An interactive shell on a terminal of its own."""

    def __init__(self, command, env, cwd):
        self.master, slave = pty.openpty()
        self.process = subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, env=env, cwd=cwd,
                                        start_new_session=True)
        os.close(slave)
        self.seen = ""

    def type(self, text):
        os.write(self.master, text.encode())

    def expect(self, pattern, timeout_s=30):
        """Reads until the pattern is there; forgets what was up to its end."""
        deadline = time.monotonic() + timeout_s
        while True:
            # Without colours and cursor movements.
            plain = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]|\x1b[=>]|\r", "", self.seen)
            m = re.search(pattern, plain)
            if m:
                self.seen = plain[m.end():]
                return m
            left = deadline - time.monotonic()
            assert left > 0, f"no {pattern!r} in {plain!r}"
            if select.select([self.master], [], [], left)[0]:
                self.seen += os.read(self.master, 65536).decode(errors="replace")

    def close(self):
        self.process.kill()
        self.process.wait(30)
        os.close(self.master)

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()


def test_bash_at_a_terminal(tmp_path):
    with Terminal([need("bash"), "--norc", "--noprofile", "-i"], environment(tmp_path), tmp_path) as t:
        t.type("PS1='> '; bind 'set bell-style none'; bind 'set enable-bracketed-paste off'\n")
        t.type("source <(ocachecli completion bash); source <(ocache -completion bash); echo is-$((1 + 1))-ready\n")
        t.expect("is-2-ready")
        t.type("ocachecli clu\ttop\t--js\t")
        t.expect(r"ocachecli cluster topology --json ")
        t.type("\x15ocache -sync=alw\t")
        t.expect(r"ocache -sync=always ")


# ---- zsh ----

# Completion works within the line editor only, so a second zsh on a terminal is asked, and prints what it
# would insert or list between marks.
ZSHRC = r"""
PS1='> '
autoload -Uz compinit && compinit -u -D
source <(ocache -completion zsh)
source <(ocachecli completion zsh)
# Instead of being shown, what would be offered is collected.
compadd() {
    if [[ ${@[1,(i)(-|--)]} == *-(O|A|D)\ * ]]; then builtin compadd "$@"; return; fi
    typeset -a __found
    builtin compadd -A __found "$@"
    (( $#__found )) && print -rl -- $__found >>$HOME/offered
    builtin compadd "$@"
}
ask() { : >$HOME/offered; zle complete-word 2>/dev/null; zle kill-buffer; zle -R; print -r -- done >>$HOME/offered; }
zle -N ask-offers ask
bindkey '^I' ask-offers
print is-$((1 + 1))-ready
"""


def test_zsh(tmp_path):
    zsh = need("zsh")
    (tmp_path / ".zshrc").write_text(ZSHRC)
    offered = tmp_path / "offered"
    env = dict(environment(tmp_path), ZDOTDIR=str(tmp_path))
    with Terminal([zsh, "-i", "-d"], env, tmp_path) as t:
        t.expect("is-2-ready")
        for typed, must, must_not in CASES + EQUALS[:2]:
            offered.write_text("")
            t.type(typed + "\t")
            deadline = time.monotonic() + 30
            while not offered.read_text().endswith("done\n"):
                assert time.monotonic() < deadline, f"no answer to {typed!r}: {t.seen!r}"
                if select.select([t.master], [], [], 0.05)[0]:
                    t.seen += os.read(t.master, 65536).decode(errors="replace")
            # Flags that take a value are offered with what stands between.
            words = {w.rstrip("=") for w in offered.read_text().split("\n")[:-2]}
            words = {w.split("=", 1)[-1] if "=" in typed.split()[-1] else w for w in words}
            check(typed, words, must, must_not)


def test_zsh_installed(tmp_path):
    """Read from $fpath by compinit, as the installed file is."""
    zsh = need("zsh")
    functions = tmp_path / "functions"
    functions.mkdir()
    (functions / "_ocachecli").write_text(script("ocachecli", "zsh"))
    (tmp_path / ".zshrc").write_text(
        "PS1='> '; fpath=($HOME/functions $fpath); autoload -Uz compinit && compinit -u -D; print is-$((1 + 1))-ready\n")
    with Terminal([zsh, "-i", "-d"], dict(environment(tmp_path), ZDOTDIR=str(tmp_path)), tmp_path) as t:
        t.expect("is-2-ready")
        t.type("ocachecli clu\ttop\t--js\t")
        t.expect("topology.*--json ")


# ---- fish ----

@pytest.mark.parametrize("typed,must,must_not", CASES, ids=IDS)
def test_fish(tmp_path, typed, must, must_not):
    fish = need("fish")
    file = tmp_path / "s.fish"
    file.write_text(script(typed.split()[0], "fish"))
    r = subprocess.run([fish, "--no-config", "-c", f"source {file}; complete -C '{typed}'"], cwd=tmp_path,
                       env=environment(tmp_path), capture_output=True, text=True, timeout=60)
    assert r.returncode == 0 and r.stderr == "", r.stderr
    check(typed, {line.split("\t")[0] for line in r.stdout.splitlines()}, must, must_not)


# ---- usage ----

def test_unknown_shell():
    r = subprocess.run([tool("ocachecli"), "completion", "tcsh"], capture_output=True, text=True, timeout=30)
    assert r.returncode == 1 and r.stdout == ""
    assert r.stderr == 'Error: unknown shell "tcsh": expected bash, zsh or fish\n'
    r = subprocess.run([binary(), "-completion", "tcsh"], capture_output=True, text=True, timeout=30)
    assert r.returncode == 2 and 'bad value "tcsh" (flag -completion)' in r.stderr
