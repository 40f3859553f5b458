"""Managers that reach etcd, but not each other."""

import json

import pytest
from kvharness import wait_for
from kvhosts import Lan, bridged_hosts, drop
from kvpeers import NO_STALLS, PATIENT, read_new_chain, wait_members
from kvplacement import set_placement, wait_settled
from test_cli import problems, run, warnings

pytestmark = pytest.mark.needs("network")


def link_problems(manager):
    members = json.loads(manager.get("/status")[1])["cluster"]["members"]
    return {m["node_id"]: m["link_problem"] for m in members if "link_problem" in m}


def assert_status_fails(manager, *causes):
    done = run(manager, "status")
    assert done.returncode == 1
    for cause in causes:
        assert cause in done.stdout


def test_hosts_with_one_loopback_address_do_not_pass_for_each_other(kv):
    hub, hosts = bridged_hosts(kv, 2)
    with hub.entered():
        etcd = kv.etcd("10.0.0.254")
    for node, host in zip("ab", hosts, strict=True):
        kv.enter_context(host.entered())
        b = kv.member(etcd, node, "a", *PATIENT, "--addr=127.0.0.1:1", "--http-addr=127.0.0.1:2")
    wait_for(lambda: link_problems(b), "the updates to fail")
    assert_status_fails(b, "a, b have the same address", "another manager", "takes no inventory")
    found = problems(b)
    assert "--addr" in found["catalog"] and "another manager answers" in found["peer a"]


def test_status_names_a_cut_between_two_other_members_until_it_ends(kv):
    a, b, c = Lan(kv, "abc").managers
    drop(c.place, f"ip saddr {b.host} tcp dport {c.grpc_port}")
    wait_for(lambda: "c" in link_problems(b), "the pings to fail")
    assert_status_fails(a, f"c at {c.host}:{c.grpc_port} does not answer", "(seen from b)")
    c.place.run("nft flush ruleset")
    wait_for(lambda: not link_problems(b), "an answer")
    assert run(a, "status").returncode == 0


@pytest.mark.long
def test_status_names_a_closed_transfer_port(kv):
    a, b = Lan(kv, "ab", "--transfer-port=7000", "--peer-progress-timeout-ms=500").managers
    wait_members(a, b)
    drop(b.place, "tcp dport 7000")

    def reads_keep_failing():
        assert a.post("/cache/probe?node=b")[0] == 502
        return link_problems(a)

    wait_for(reads_keep_failing, "several failed reads")
    assert_status_fails(b, "--transfer-port (seen from a)")


@pytest.mark.long
def test_a_catalog_node_behind_a_firewall_is_replaced_and_can_return(kv):
    flags = ["--catalog-placement=auto", "--catalog-replicas=1", "--catalog-failover-secs=3"]
    a, b, c = managers = Lan(kv, "abc", *flags, NO_STALLS).managers
    drop(a.place, f"tcp dport {a.grpc_port}")  # Its own calls still work.
    b.wait_metric("orbitkv_placement_generation", 2)
    wait_settled(managers)
    read_new_chain(b, c)
    assert "peers cannot reach it" in run(b, "placement", "set", "a").stderr
    a.place.run("nft flush ruleset")
    wait_for(lambda: b.post("/placement?nodes=a")[0] == 202, "it to be eligible")
    b.wait_metric("orbitkv_placement_generation", 4)
    wait_settled(managers)
    read_new_chain(b, c)


@pytest.mark.long
def test_a_change_ends_although_its_nodes_do_not_reach_each_other(kv):
    a, _, c, d = Lan(
        kv, "abcd", "--catalog-placement=auto", "--catalog-failover-secs=3", catalog="ab"
    ).managers
    drop(c.place, f"ip saddr {d.host}")
    set_placement(a, "c,d", 2)


def test_the_doctor_warns_of_an_etcd_that_other_hosts_can_write_to(kv):
    hub, (host,) = bridged_hosts(kv, 1)
    with hub.entered():
        etcd = kv.etcd("10.0.0.254")
    kv.enter_context(host.entered())
    manager = kv.member(etcd, "a", "a", *PATIENT)
    assert f"10.0.0.254:{etcd.port} needs no credentials" in warnings(manager)["etcd"]
