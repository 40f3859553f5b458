"""The README's commands from a clean source tree, on stand-ins for the systems that users have."""

import re

from launch import ROOT
from systems import PATH, SOURCE, USER

README = ("./quickstart", "./check", "./quickstart stop")
DEAD_PROXY = "http://127.0.0.1:1"
# conda-forge's compiler, with the system's headers and libraries in place of its own.
SYSTEM_COMPILER = """#!/bin/sh
exec /opt/gcc/bin/x86_64-conda-linux-gnu-{} --sysroot=/ -B/usr/lib/x86_64-linux-gnu \\
    -idirafter /usr/include/x86_64-linux-gnu -L/lib/x86_64-linux-gnu "$@"
"""


def follow_the_readme(system, user=0, network=True, launcher=""):
    """Returns Meson's log. The quick start's daemons run during ./check."""
    commands = "; ".join(f"{launcher} {command}" for command in README)
    output = system.run(f"{commands}; ls -l /proc/*/exe || true", user, network)
    assert "32 MiB came from manager a" in output
    assert int(re.search(r"^(\d+) passed, 0 failed", output, re.M)[1]) > 1000
    assert "unavailable here: network namespaces" in output
    assert "stopping etcd" in output
    assert not re.search(r"exe -> .*/(ocache|etcd|orbitkv-cache-manager)$", output, re.M)
    print(output[output.index("== skipped tests") : output.index("stopping the node")])
    return system.path(f"{SOURCE}/build/meson-logs/meson-log.txt").read_text()


def test_debian12_as_root(new_system):
    system = new_system("bookworm")
    system.copy_source()
    assert "liburing found: YES" in follow_the_readme(system)


def test_debian12_as_a_user_behind_a_proxy(new_system):
    system = new_system("bookworm")
    system.copy_source(USER)
    system.run("rm -r /var/lib/apt/lists/*")  # As in container images.
    advice = system.run("./check", USER, status=1)
    system.apt(re.search(r"apt-get install --no-install-recommends (.*)", advice)[1])
    system.run("tools/deps check", USER, network=True)
    # The advice could not know this release's package of llhttp, so take the offline route.
    page = (ROOT / "docs/how-to/install.md").read_text()
    download = re.search(r"^    (pip download .*)", page, re.M)[1]
    system.run(f"cd .deps; ../.venv/bin/{download}", USER, network=True)
    system.env |= {"http_proxy": DEAD_PROXY, "https_proxy": DEAD_PROXY}
    system.env |= {"no_proxy": "", "NO_PROXY": ""}
    assert "liburing found: YES" in follow_the_readme(system, USER, network=False)


def test_debian13_with_python_3_14(new_system):
    system = new_system("trixie")
    system.apt("python3")
    system.conda("/opt/python", "python=3.14")
    system.run("ln -sf /opt/python/bin/python3.14 /usr/bin/python3")  # As in vLLM's image.
    system.copy_source()
    assert "libllhttp found: YES 9" in follow_the_readme(system)
    assert system.run(".venv/bin/python --version").startswith("Python 3.14")
    assert "needs an NVIDIA GPU, and found none" in system.run("./check gpu", status=1)


def test_debian11_with_the_versions_of_ubuntu_22_04(new_system):
    system = new_system("bullseye")
    system.apt("libc6-dev binutils meson pkg-config")
    system.conda("/opt/gcc", "gcc_impl_linux-64=11 gxx_impl_linux-64=11")
    system.conda("/opt/python", "python=3.10")
    system.conda("/opt/openssl", "--no-deps openssl=3")
    for name, program in {"cc": "gcc", "c++": "g++"}.items():
        system.write(f"/usr/local/bin/{name}", SYSTEM_COMPILER.format(program), 0o755)
    system.run("ln -s /opt/python/bin/python3 /usr/local/bin")
    system.run("echo /opt/openssl/lib >/etc/ld.so.conf.d/openssl.conf; ldconfig")
    system.env["PATH"] = f"/opt/openssl/bin:{PATH}"
    system.env["PKG_CONFIG_PATH"] = "/opt/openssl/lib/pkgconfig"
    system.copy_source()
    log = follow_the_readme(system)
    for fact in ("(gcc 11.", "libnghttp2 found: YES 1.43", "liburing found: NO", "fetch-llhttp"):
        assert fact in log
    assert "Version: 3.3." in system.run(".deps/bin/etcd --version")
    assert system.run(".venv/bin/python --version").startswith("Python 3.10")


def test_only_conda_without_root_apt_or_git(new_system):
    system = new_system("bullseye")
    system.run("rm /usr/bin/apt* /usr/bin/dpkg*")
    system.copy_source(USER)
    assert "conda env create -f environment.yml" in system.run("./quickstart", USER, status=1)
    system.conda("~/env", "-f environment.yml", USER)
    log = follow_the_readme(system, USER, launcher="/opt/micromamba run -p ~/env")
    assert "Program git found: NO" in log
