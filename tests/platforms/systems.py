"""Fresh Debian systems, in which commands run under Docker's default restrictions."""

import os
import re
import shlex
import shutil
import ssl
import subprocess
import tempfile
from pathlib import Path

from container import CONTAINER
from launch import ROOT

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ocache/platforms")
USER = 2000
SOURCE = "/home/user/ocache"
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
HOST_CAS = "/etc/host-cas.pem"
# What tells package managers how this host reaches their registries.
INHERITED = re.compile(r"(?i)(https?|no)_proxy$|PIP_(INDEX_URL|DEFAULT_TIMEOUT)$|HF_HUB_|OC_JOBS$")


def minimal_system(release):
    """What Debian's image has: no compiler, Python, git or sudo."""
    path = CACHE / release
    if not path.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as work:
            new = Path(work, "root")
            command = ["unshare", "--mount", "debootstrap", "--variant=minbase", release, new]
            subprocess.run(["env", "-u", "TMPDIR", *command], stdout=subprocess.DEVNULL, check=True)
            new.rename(path)
    return path


class System:
    def __init__(self, folder, release):
        self.root, self.log = folder / "root", folder / "log"
        self.env = {name: value for name, value in os.environ.items() if INHERITED.match(name)}
        self.env |= dict.fromkeys(("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "PIP_CERT"), HOST_CAS)
        self.env |= {"PATH": PATH, "CCACHE_DIR": "/var/cache/ccache", "CCACHE_UMASK": "000"}
        self.env["CCACHE_COMPILERCHECK"] = "%compiler% --version"
        subprocess.run(["cp", "-a", minimal_system(release), self.root], check=True)
        (CACHE / "ccache").mkdir(exist_ok=True)
        (CACHE / "ccache").chmod(0o777)
        cas = ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"
        shutil.copy(cas, self.path(HOST_CAS))
        shutil.copy("/etc/resolv.conf", self.path("/etc"))
        self.write("/etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n")
        self.write("/etc/dpkg/dpkg.cfg.d/no-sync", "force-unsafe-io\n")
        self.write("/usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n", 0o755)  # Start no services.
        self.run(f"useradd --create-home --uid {USER} user")

    def path(self, inside):
        return self.root / inside.lstrip("/")

    def write(self, inside, text, mode=0o644):
        self.path(inside).parent.mkdir(parents=True, exist_ok=True)
        self.path(inside).write_text(text)
        self.path(inside).chmod(mode)

    def run(self, script, user=0, network=False, status=0):
        """Runs it in a new container, in the source tree if there is one. Returns its output."""
        options = [f"--root={self.root}", f"--user={user}", *(["--network"] if network else [])]
        options += ["--bind", CACHE / "ccache", self.env["CCACHE_DIR"]]
        env = self.env | {"HOME": "/home/user" if user else "/root"}
        folder = SOURCE if self.path(SOURCE).exists() else env["HOME"]
        command = ["env", "-iC", folder, *(f"{name}={value}" for name, value in env.items())]
        with self.log.open("w") as log:
            code = subprocess.call(
                [*CONTAINER, *options, "--", *command, "bash", "-ec", script],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        output = self.log.read_text(errors="replace")
        assert code == status, f"{script}\n{output[-20000:]}"
        return output

    def apt(self, packages):
        install = "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends"
        self.run(f"apt-get update; {install} {packages}", network=True)

    def conda(self, prefix, arguments, user=0):
        shutil.copy(shutil.which("micromamba"), self.path("/opt/micromamba"))
        options = f"-q -y --ssl-verify {HOST_CAS} --override-channels -c conda-forge"
        self.run(f"/opt/micromamba create {options} -p {prefix} {arguments}", user, network=True)

    def copy_source(self, owner=0):
        """The working tree, without .git or anything that is built or installed."""
        listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")[:-1]:
            if os.path.lexists(ROOT / name):
                target = self.path(SOURCE) / name
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, target, follow_symlinks=False)
        self.run(f"chown -R {owner}:{owner} .")

    def add_wheel_as_the_dockerfile_does(self, programs):
        """Runs its COPY and RUN steps, with the folder of the engine's Python first on PATH."""
        text = (ROOT / "deploy/kv/engine.Dockerfile").read_text().replace("\\\n", "")
        ((pattern, target),) = re.findall(r"^COPY dist/(\S+) (\S+)$", text, re.M)
        (wheel,) = Path(os.environ["OC_PACKAGES"]).glob(pattern)
        self.path(target).mkdir(parents=True)
        shutil.copy(wheel, self.path(target))
        (step,) = re.findall(r"^RUN (.*)", text, re.M)
        self.run(f"cd /; PATH={programs}:$PATH sh -c {shlex.quote(step)}")
