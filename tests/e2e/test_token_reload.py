"""A node takes a changed token file without a signal."""

import contextlib

import pytest
from cluster import LONGEST_LEASE, start_together
from history import replicas
from launch import request
from token_files import MountedSecret, check_reloads


def list_status(node, token):
    return request(node.host, node.http_port, "GET", "/v1/objects", token=token)[0]


def test_a_node_follows_its_token_file(new_node, tmp_path):
    secret = MountedSecret(tmp_path, "first\n")
    node = new_node("-auth-token-file", secret.path)
    check_reloads(node, secret, lambda token: list_status(node, token))


@pytest.mark.cluster
def test_nodes_show_each_other_the_new_token(tmp_path):
    secret = MountedSecret(tmp_path, "old\nnew\n")
    nodes = replicas(tmp_path, 2, *LONGEST_LEASE, "-auth-token-file", secret.path)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.callback(node.close)
        start_together(nodes)
        for step, text in enumerate(["new\nold\n", "new\n"], 1):
            secret.publish(text)
            for node in nodes:
                node.wait_until(
                    lambda n=node, s=step: n.log().count("read the changed token") == s,
                    "the reload",
                )
        for node in nodes:
            assert (list_status(node, "old"), list_status(node, "new")) == (401, 200)
