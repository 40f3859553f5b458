"""Two real managers on a datacenter link, on a clock slow enough for a small machine to fill it."""

import math
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

import kvharness
import kvhosts

BYTES_PER_GBIT = 125e6
DRIVE_BYTES_PER_S = 7e9
REAL_GBIT = 2  # the most that the machine has to carry
REAL_S = 0.5  # the least that a restore takes, so that it dwarfs the machine's own delays
CONGESTION_CONTROL = "cubic"
CALL_PORT, DATA_PORT = 7000, 7001  # as in link_model.h


class Link(NamedTuple):
    gbit: float
    flow_gbit: float
    rtt_ms: float = 0.1


def slowdown_for(link: Link, restore_bytes: int) -> int:
    restore_s = restore_bytes / (link.gbit * BYTES_PER_GBIT)
    return math.ceil(max(link.gbit / REAL_GBIT, REAL_S / restore_s))


def set_congestion_control(host: Any, route: str = "local 127.0.0.1 dev lo table local") -> None:
    """The machine's default may be BBR, which halves the throughput of loopback."""
    host.run(f"ip route replace {route} congctl {CONGESTION_CONTROL}")


def _compile(kv: Any, name: str, *options: str) -> str:
    source, output = Path(__file__).with_name(f"{name}.c"), str(kv.directory / name)
    subprocess.run(["cc", "-O2", "-D_GNU_SOURCE", source, *options, "-o", output], check=True)
    return output


def _preload(kv: Any) -> dict[str, str]:
    kv.control_clock()
    library = _compile(kv, "link_preload", "-shared", "-fPIC", "-ldl")
    return {"LD_PRELOAD": library, "LINK_DRIVE_BYTES_PER_S": str(DRIVE_BYTES_PER_S)}


def _join(kv: Any, etcd: Any, node: str, host: str, flags: list[str], env: dict[str, str]) -> Any:
    own = [f"--addr={host}:{CALL_PORT}", f"--transfer-port={DATA_PORT}", "--transport=tcp"]
    own += ["--http-remote-admin", "--membership-ttl-secs=3600"]
    manager = kv.member(etcd, node, "a", *own, *flags, host=host, env=env)
    kv.callback(manager.kill)
    return manager


def on_relay(kv: Any, link: Link, flags: list[list[str]]) -> list[Any]:
    """Starts a manager for each list of flags. Their TCP is ideal."""
    host = kv.enter_context(kvhosts.Host())
    set_congestion_control(host, "local 127.0.0.0/8 dev lo table local")
    set_congestion_control(host)
    kv.enter_context(host.entered())
    model = {
        "LINK_BYTES_PER_S": str(link.gbit * BYTES_PER_GBIT),
        "LINK_FLOW_BYTES_PER_S": str(link.flow_gbit * BYTES_PER_GBIT),
        "LINK_RTT_S": str(link.rtt_ms / 1000),
    }
    env, command = _preload(kv) | model, [_compile(kv, "link_relay")]
    relay = kv.own(kvharness.Process(kv.directory / "relay.log", command, kv.clock.env(model)))
    relay.spawn()
    relay.wait_until(lambda: "listening" in relay.log(), "the relay")
    etcd = kv.etcd()
    return [_join(kv, etcd, "ab"[n], f"127.0.1.{n + 1}", own, env) for n, own in enumerate(flags)]


def on_kernel_tcp(
    kv: Any, link: Link, flags: list[list[str]], slowdown: int, loss_percent: int
) -> list[Any]:
    """The same with paced TCP through a token bucket. Only its queue adds to the round trip.

    Each manager has its host as `place`, and as `link_env` what caps another program's flows.
    """
    hub, hosts = kvhosts.bridged_hosts(kv, len(flags))
    kv.enter_context(hub.entered())
    env, etcd, managers = _preload(kv), kv.etcd("10.0.0.254"), []
    env["LINK_PACING_BYTES_PER_S"] = str(link.flow_gbit * BYTES_PER_GBIT / slowdown)
    for node, host, own in zip("ab", hosts, flags, strict=True):
        set_congestion_control(host, "10.0.0.0/24 dev wire")
        kvhosts.limit(host, link.gbit * 1000 / slowdown)
        if loss_percent:
            host.run("ip link set wire gso_max_segs 1")
            kvhosts.drop(host, f"ip saddr != 10.0.0.254 numgen random mod 100 < {loss_percent}")
        with host.entered():
            managers.append(_join(kv, etcd, node, host.address, own, env))
        managers[-1].place, managers[-1].link_env = host, env
    return managers
