"""What tools/package builds, installed in a fresh system that cannot see the checkout.

Needs root. `./check packages` builds the packages into $OC_PACKAGES and runs this.
"""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
ENV = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root", "DEBIAN_FRONTEND": "noninteractive"}
SERVERS = "./dist/ocache_*.deb ./dist/orbitkv_*.deb ./dist/liborbitkv0_*.deb"


def run(*command, timeout=3600, **options):
    done = subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        timeout=timeout,
        check=False,
        **options,
    )
    assert done.returncode == 0, done.stdout[-8000:]
    return done.stdout


def inside(root, script, network=False):
    """Runs it in the root, with processes and mounts of its own, which end with it."""
    spaces = ["--mount", "--pid", "--fork", "--kill-child", *([] if network else ["--net"])]
    enter = f"""mount -t proc proc {root}/proc; mount -t tmpfs tmpfs {root}/dev/shm
        {"" if network else "ip link set lo up"}
        exec chroot {root} bash -exc {shlex.quote(f"cd /root; . ./common.sh; {script}")}"""
    return run("unshare", *spaces, "sh", "-ec", enter, env=ENV, timeout=900)


@pytest.fixture
def dist():
    return Path(os.environ["OC_PACKAGES"])


@pytest.fixture
def root(dist, tmp_path):
    path = tmp_path / "root"
    path.mkdir()
    run("tar", "-xf", ROOT / ".deps/fresh-root.tar", "-C", path)
    (path / "etc/hostname").write_text("localhost\n")
    (path / "etc/hosts").write_text("127.0.0.1 localhost\n")
    shutil.copytree(dist, path / "root/dist")
    for file in (*HERE.glob("*.sh"), ROOT / "README.md", *ROOT.glob("examples/ocache_example.c")):
        shutil.copy(file, path / "root")
    yield path
    shutil.rmtree(path)


def install_debs(root, names):
    shutil.copy("/etc/resolv.conf", root / "etc")
    inside(
        root, f"apt-get update; apt-get install -y --no-install-recommends {names}", network=True
    )


def quick_start():
    """The manual's commands for the packages, after their build."""
    section = (ROOT / "docs/how-to/install.md").read_text().partition("### Try them")[2]
    section = section.partition("\n#")[0]
    commands = re.findall(r"^    (.*?)(?: +# .*)?$", section, re.M)
    assert commands[0].startswith("tools/package ")
    return commands[1:]


def test_the_debs_under_systemd(root, tmp_path):
    install_debs(root, SERVERS)
    (pip,) = (c for c in quick_start() if "pip install" in c)
    inside(root, f"dpkg --purge ocache; userdel ocache; rm -r /var/lib/apt/lists/*; {pip}")
    lines = [c for c in quick_start() if c != pip]
    # People wait for the node by typing.
    lines = [c + "\nready 9001" if re.search("apt|systemctl", c) else c for c in lines]
    (root / "root/quick-start.sh").write_text("\n".join(lines) + "\n")
    boot(root, "debs.sh", tmp_path)


def test_systemd_restarts_a_stuck_server_and_leaves_a_healthy_one(root, tmp_path):
    install_debs(root, SERVERS)
    inside(root, "rm -r /var/lib/apt/lists/*")
    run("cc", "-shared", "-fPIC", "-o", root / "usr/lib/stalls.so", ROOT / "tests/support/stalls.c")
    boot(root, "watchdog.sh", tmp_path)


def boot(root, script, tmp_path):
    """Runs it under systemd in an emulated machine, which is slow and has no network."""
    initrd = tmp_path / "initrd"
    (kernel,) = ROOT.glob(".deps/kernel/boot/vmlinuz-*")
    options = "console=ttyS0 quiet panic=-1 mitigations=off norandmaps rdinit=/sbin/init"
    # On a busy host, the kernel misses the first timer ticks, and would panic.
    options += " no_timer_check"
    options += f" systemd.run=/root/{script} systemd.default_timeout_start_sec=3600"
    options += " systemd.run_success_action=reboot-immediate"
    options += " systemd.run_failure_action=reboot-immediate"
    machine = "-accel tcg -cpu max -m 2G -nic none -display none -monitor none"
    try:
        run("sh", "-c", f"find . | cpio --create --format=newc --quiet >{initrd}", cwd=root)
        start = ["-no-reboot", "-kernel", kernel, "-initrd", initrd, "-append", options]
        run("qemu-system-x86_64", *machine.split(), "-serial", f"file:{tmp_path}/console", *start)
    finally:
        initrd.unlink(missing_ok=True)
    log = (tmp_path / "console").read_text(errors="replace")
    assert "\nall steps passed" in log, log[-8000:]


def test_lintian_has_nothing_to_say(dist, tmp_path):
    debs = sorted(dist.glob("*.deb"))
    assert len(debs) == 7
    env = os.environ | {"TMPDIR": str(tmp_path)}  # it leaves files there
    run("lintian", "--fail-on", "error,warning", *debs, env=env)


def test_wheels_need_no_other_package(root):
    assert len(list(root.glob("root/dist/*-py3-none-manylinux_*.whl"))) == 2
    assert not list(root.glob("usr/lib/*/libisal*"))  # one of those that the wheels must bring
    inside(root, "bash -ex wheels.sh")


def test_a_node_runs_with_the_arguments_of_the_packaged_chart(dist, root):
    (chart,) = dist.glob("ocache-*.tgz")
    text = run(ROOT / ".deps/bin/helm", "template", "cache", chart, "--set=resp.enabled=true")
    (nodes,) = (m for m in yaml.safe_load_all(text) if m["kind"] == "StatefulSet")
    command = shlex.join(nodes["spec"]["template"]["spec"]["containers"][0]["args"])
    for name, value in (("POD_NAME", "cache-0"), ("POD_NAMESPACE", "default"), ("POD_ZONE", "")):
        command = command.replace(f"$({name})", value)
    install_debs(root, "./dist/ocache_*.deb")
    (root / "etc/hosts").write_text(
        "127.0.0.1 localhost cache-nodes cache-0.cache-nodes.default.svc\n"
    )
    inside(
        root,
        f"""install -d -o 1000 /data
        setpriv --reuid 1000 --regid 1000 --clear-groups ocache {command} &
        ready 9001; ocachecli put key value; is value redis-cli get key; kill $!; wait $!""",
    )


def test_a_program_builds_against_the_libraries(root):
    install_debs(root, "./dist/*.deb gcc libc6-dev pkgconf")
    inside(
        root,
        """pkg-config --cflags --libs ocache-node orbitkv
        gcc ocache_example.c $(pkg-config --cflags --libs ocache) -o example
        ocache -disk data -listen-addr 127.0.0.1:9000 -listen-http 127.0.0.1:9001 &
        ready 9001; ./example localhost:9000""",
    )
