"""The guide's secured cluster with the manual's Django settings, run in a network namespace."""

import contextlib
import os
import re
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
from cli import clean_env, console_steps, manual, tool
from launch import Launcher, request
from namespaces import private_network

pytestmark = pytest.mark.needs("network")

GUIDE = "guide/object-cache"


def blocks(section, language):
    return re.findall(rf"^```{language}\n(.*?)^```$", manual(*section), re.M | re.S)


def environment(**variables):
    folders = [os.path.dirname(program) for program in (tool("ocachecli"), sys.executable)]
    return clean_env(PATH=":".join([*folders, os.environ["PATH"]]), **variables)


def shell(script):
    done = subprocess.run(
        ["bash", "-ec", script], env=environment(), capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


class PrintedNode(Launcher):
    poll_s = 0.1

    def __init__(self, number, command):
        super().__init__(f"node{number}.log")
        self.number, self.command, self.address = number, command, f"10.0.0.{number}"

    def invocation(self):
        # With a long lease, a busy machine makes no node suspect.
        script = f"exec env {self.command.strip()} -lease-duration 4s"
        return ["bash", "-c", script], environment(N=str(self.number))

    def has_settled(self, members):
        tls = ssl.create_default_context(cafile="ca.pem")
        status, _ = request(self.address, 9001, "GET", "/ready/restart", tls=tls)
        return status == 200 and self.roles() == ["full"] * members

    def roles(self):
        cli = f"ocachecli --addr {self.address}:9000 --tls-ca ca.pem --token-file tokens"
        return shell(f"{cli} cluster topology --json | jq -r '.replication.members[].role'")


@pytest.fixture
def add_nodes(tmp_path, monkeypatch):
    """Starts nodes with a command, and waits until the cluster has taken them in."""
    nodes = []

    def add(command, *numbers):
        for number in numbers:
            node = PrintedNode(number, command)
            shell(f"ip addr add {node.address}/32 dev lo")
            node.spawn()
            stack.callback(node.kill)
            nodes.append(node)
        for node in nodes:
            node.wait_until(lambda node=node: node.has_settled(len(nodes)), "a whole cluster")

    monkeypatch.chdir(tmp_path)
    with private_network(), contextlib.ExitStack() as stack:
        yield add


@pytest.mark.long
def test_django_on_a_cluster_with_tls_and_on_a_node_with_a_later_certificate(add_nodes):
    start_node, show_topology, issue_certificate = blocks((GUIDE, "Secure a cluster"), "sh")
    [caches] = blocks(("reference/object/frameworks",), "python")
    for command, _ in console_steps(GUIDE, "Create the secrets"):
        shell(command)
    add_nodes(start_node, 1, 2, 3)
    assert "node3" in "".join(shell(show_topology))
    shell("python -m django startproject shop .")
    settings = Path("shop/settings.py")
    settings.write_text(settings.read_text() + caches)
    write = 'from django.core.cache import cache; cache.set("greeting", "hello")'
    shell(f"python manage.py shell -v 0 -c '{write}'")

    shell(issue_certificate)
    add_nodes(start_node.replace(" node.pem", " node4.pem"), 4)
    settings.write_text(settings.read_text() + caches.replace("10.0.0.1", "10.0.0.4"))
    read = 'from django.core.cache import cache; print(cache.get("greeting"))'
    assert shell(f"python manage.py shell -v 0 -c '{read}'") == ["hello"]
