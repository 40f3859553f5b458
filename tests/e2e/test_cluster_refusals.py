"""Nodes that must not serve: what they say, that nothing is lost, and how operators go on."""

import json
import pathlib
import shutil
import signal
import time

import grpc
import pytest
import redis
from cluster import LONG_LEASE, all_joined, all_see, free_ports, start_together, stop_all
from django.conf import settings
from django_redis.cache import RedisCache
from harness import Node, error_of, http_get, run, wait_for
from history import Replica
from resp import Conn
from test_replication_admin import call, cli_of, members
from test_replication_recovery import read, values, write

NO_MAJORITY = "this node cannot reach a majority of the cluster"
ARGS = ("-workers", "1", "-listen-resp", "127.0.0.1:0")
FAILOVER = ("-lease-duration", "4s")


@pytest.fixture
def make(tmp_path):
    """make(ids, *options) -> nodes that name each other, or else `seeds`; not started."""
    made = []

    def add(ids, *args, seeds=None):
        ports = free_ports(len(ids))
        for node_id, port in zip(ids, ports, strict=True):
            others = [p for p in ports if p != port] if seeds is None else seeds
            made.append(Replica(tmp_path / f"n{len(made)}", node_id, port, others, *ARGS, *args))
        return made[-len(ids) :]

    yield add
    for node in made:
        node.close()


def form(nodes):
    start_together(nodes)
    all_joined(nodes)
    return nodes


def wait_for_refusal(node, cause):
    def reason():
        status, body = node.readiness()
        return status == 503 and body["reason"].startswith(cause) and body["reason"]

    return wait_for(reason, 90, f"{node.node_id} to say: {cause}")


def ui_data(node):
    return json.loads(http_get(node.url("/ui/data"))[2])


def files(directory):
    paths = pathlib.Path(directory).rglob("*")
    return {p: p.read_bytes() for p in paths if p.is_file() and p.name != "LOCK"}


def read_standalone(directory, keys):
    node = Node(directory)
    try:
        return read(node.start(), keys)
    finally:
        node.close()


def test_the_removed_flag_is_unknown():
    code, _, text = run("-min-members", "2")
    assert code == 2
    assert "-min-members" in text.splitlines()[0]


def test_a_members_directory_does_not_start_standalone(make, tmp_path):
    a, b = form(make("ab", *LONG_LEASE, "-replication-factor", "2"))
    wanted = write(a, values("kept"))
    assert b.stop() == 0
    before = files(b.directory)
    local = ("-disk", str(b.directory), "-listen-addr=127.0.0.1:0", "-listen-http=127.0.0.1:0")
    for more, status in (((), 1), (("-check-config",), 2)):
        code, _, text = run(*local, *more)
        assert code == status
        assert "belongs to a cluster" in text
        assert "start with -cluster-enabled" in text
        assert "keeps values that may be stale" in text
    assert files(b.directory) == before

    copy = shutil.copytree(b.directory, tmp_path / "copy")
    shutil.rmtree(copy / "coordinator")
    assert read_standalone(copy, wanted) == wanted

    b.start()
    all_joined([a, b])
    call(b, "Drain")
    assert b.wait() == 0
    assert a.stop() == 0
    assert read_standalone(a.directory, wanted) == wanted


def test_a_members_directory_does_not_start_under_another_id(make):
    a, b = nodes = form(make("ab", *LONG_LEASE))
    wanted = write(a, values("kept"))
    stop_all(nodes)
    before = files(b.directory)
    local = ("-disk", str(b.directory), "-listen-addr=127.0.0.1:0", "-listen-http=127.0.0.1:0")
    member = ("-cluster-enabled", "-node-id=bb", f"-cluster-addr=127.0.0.1:{b.gossip}")
    for more, status in (((), 1), (("-check-config",), 2)):
        code, _, text = run(*local, *member, *more)
        assert (code, "belongs to the cluster member 'b'" in text) == (status, True)
    assert files(b.directory) == before
    assert read(form(nodes)[0], wanted) == wanted


def test_a_survivor_explains_its_refusal_and_is_recovered(make):
    a, b = form(make("ab", *FAILOVER, "-replication-factor", "2"))
    wanted = write(a, values("kept"))
    cli = cli_of(b)
    assert "Voters: a (breaks a tie), b\n" in cli.ok("cluster", "topology").decode()
    assert {"voters": 2, "tieBreaker": "a"}.items() <= ui_data(b)["replication"].items()
    assert "does not refuse requests" in cli.fails("cluster", "recover")
    if not settings.configured:
        settings.configure()
    cache = RedisCache(f"redis://127.0.0.1:{b.resp_port}/0", {})
    cache.set("counter", 1, None)

    a.kill()
    assert "ocachecli cluster recover" in wait_for_refusal(b, NO_MAJORITY)
    assert "simple mode" not in cli.fails("get", "k")
    assert f"b refuses requests: {NO_MAJORITY}" in cli.ok("cluster", "topology").decode()
    report = json.loads(cli.ok("cluster", "topology", "--json"))["replication"]
    assert report["refusal"].startswith(NO_MAJORITY)
    assert [m["vote"] for m in report["members"]] == ["tie_breaker", "voter"]
    assert ui_data(b)["refusal"].startswith(NO_MAJORITY)
    assert b.metrics()["ocache_replication_unavailable_ratio"] == 1

    # After an ordinary error reply, django-redis would go on with GET and SET.
    with pytest.raises(redis.BusyLoadingError, match=NO_MAJORITY):
        cache.incr("counter")
    with Conn(b.resp_port) as conn:
        assert conn("INCR", "other").startswith("ERR UNAVAILABLE: ")

    for method in ("KeepValues", "Forget"):
        code, text = error_of(lambda method=method: call(b, method, node_id="a"))
        assert (code, "cluster recover" in text) == (grpc.StatusCode.UNAVAILABLE, True)
    assert set(b.states()) == {"a", "b"}

    done = cli("cluster", "recover")
    assert (done.returncode, done.stdout) == (0, b"OK\n")
    assert "stale values" in done.stderr
    assert "replaced or deleted can return" in done.stderr
    wait_for(b.ready, 90, "the survivor to serve")
    assert list(members(b)) == ["b"]
    assert read(b, wanted) == wanted
    assert cache.incr("counter") == 2


def test_forget_returns_once_the_member_is_removed(make):
    a, _, c = form(make("abc", *FAILOVER))
    c.kill()
    wait_for(lambda: "down" in members(a)["c"], 90, "the failover")
    call(a, "Forget", node_id="c")
    assert (list(members(a)), set(a.states())) == (["a", "b"], {"a", "b"})
    assert error_of(lambda: call(a, "Forget", node_id="c"))[0] == grpc.StatusCode.NOT_FOUND


def test_new_nodes_wait_for_their_seeds(make):
    a, b, c = nodes = make("abc", *LONG_LEASE, "-join-timeout", "1s")
    for node in (c, a):
        node.start(wait_ready=False)
    for node in (c, a):
        wait_for_refusal(node, "this node has not found its cluster")
    silent = f"waiting for the seed 127.0.0.1:{b.gossip}: it does not answer"
    wait_for(lambda: silent in c.readiness()[1]["reason"], 90, "the seed to be named")
    assert "what=active" not in c.log()
    assert "c refuses requests: this node has not" in cli_of(c).ok("cluster", "topology").decode()
    b.start()
    all_joined(nodes)


def test_a_seed_that_does_not_resolve_is_named(make):
    nodes = make("ab", *LONG_LEASE, "-join-timeout", "1s")
    typo = "a..b:7000"  # no resolver sends a query for an empty label
    for node in nodes:
        node.args += ["-seeds", ",".join([*(f"127.0.0.1:{n.gossip}" for n in nodes), typo])]
        node.start(wait_ready=False)
    named = f"waiting for the seed {typo}: it does not resolve"
    for node in nodes:
        wait_for(lambda node=node: named in node.log(), 90, "the seed to be named")
        assert wait_for_refusal(node, "this node has not found").endswith(f"answer; {named}")


def test_a_seed_may_have_another_address_than_its_node_announces(make):
    a, b = make("ab", *LONG_LEASE)
    a.args += ["-seeds", f"localhost:{a.gossip},localhost:{b.gossip}"]
    b.args += ["-seeds", f"[::ffff:127.0.0.1]:{a.gossip}"]
    form([a, b])


def test_a_node_that_lists_only_itself_starts(make):
    (a,) = make("a", *LONG_LEASE)
    a.args += ["-seeds", f"127.0.0.1:{a.gossip}"]
    form([a])


def test_a_seed_of_another_cluster_is_refused(make):
    a, b = ours = make("ab", *LONG_LEASE)
    (x,) = theirs = make("x", *LONG_LEASE)
    start_together(ours + theirs)
    all_joined(ours)
    wanted = write(a, values("ours"))
    foreign = write(x, values("theirs"))
    stop_all([b])
    b.args += ["-seeds", f"127.0.0.1:{a.gossip},127.0.0.1:{x.gossip}"]
    b.start()
    wait_for(lambda: "refusing a node of another cluster" in b.log(), 90, "the warning")
    assert f"127.0.0.1:{x.gossip}" in b.log()
    all_joined(ours)
    assert (set(a.states()), set(x.states())) == ({"a", "b"}, {"x"})
    assert (read(b, wanted), read(x, foreign)) == (wanted, foreign)


def test_a_member_whose_only_seed_is_foreign_says_so(make):
    (a,), (x,) = make("a", *LONG_LEASE), make("x", *LONG_LEASE)
    start_together([a, x])
    for node in (a, x):
        write(node, values("kept"))
    files = [pathlib.Path(node.directory, "coordinator/identity") for node in (a, x)]
    wait_for(lambda: all("\nhome " in each.read_text() for each in files), 60, "the clusters' ids")
    assert a.stop() == 0
    a.args += ["-seeds", f"127.0.0.1:{x.gossip}"]
    a.start(wait_ready=False)
    reason = wait_for_refusal(a, "this node has not found its cluster")
    assert f"127.0.0.1:{x.gossip}: it belongs to another cluster" in reason


def test_a_new_node_with_seeds_of_two_clusters_joins_only_one(make):
    (a,), (x,) = make("a", *LONG_LEASE), make("x", *LONG_LEASE)
    start_together([a, x])
    wanted = {a: write(a, values("ours")), x: write(x, values("theirs"))}
    (new,) = make("n", *LONG_LEASE, seeds=[a.gossip, x.gossip])
    new.start()
    wait_for(lambda: "refusing a node of another cluster" in new.log(), 90, "the warning")
    joined, other = (a, x) if "a" in members(new) else (x, a)
    all_joined([joined, new])
    assert list(other.states()) == [other.node_id]
    assert (read(new, wanted[joined]), read(other, wanted[other])) == (
        wanted[joined],
        wanted[other],
    )


@pytest.mark.long
def test_a_copy_of_a_running_member_does_not_replace_it_when_it_falls_silent(make, tmp_path):
    a, b = form(make("ab", *LONG_LEASE))
    (twin,) = make("b", *LONG_LEASE, seeds=[a.gossip])
    assert b.stop() == 0
    shutil.copytree(tmp_path / "n1", tmp_path / "n2", dirs_exist_ok=True)
    b.start()
    all_joined([a, b])
    twin.start(wait_ready=False)
    wait_for_refusal(twin, "another process has this -node-id")
    b.kill()
    time.sleep(15)  # an empty directory would be let in after 10 s
    assert "another process has this -node-id" in twin.readiness()[1].get("reason", ""), twin.log()


def test_a_second_process_with_a_live_id_is_refused(make):
    a, b = nodes = form(make("ab", *LONG_LEASE))
    wanted = write(a, values("kept"))
    ring = a.topology()
    (twin,) = make("b", *LONG_LEASE, seeds=[a.gossip])
    twin.start(wait_ready=False)
    assert "stop one of them" in wait_for_refusal(twin, "another process has this -node-id")
    assert f"127.0.0.1:{b.gossip}" in twin.log()
    assert twin.stop() == 0
    all_see(nodes, active=2)
    assert "node left" not in a.log()
    assert a.topology() == ring
    assert read(a, wanted) == wanted


@pytest.mark.long
def test_nodes_that_are_apart_when_replication_turns_on_found_one_cluster(make):
    """Like a Go node, one with -rejoin keep turns replication off while it is in the ring."""
    quick = ("-heartbeat-timeout", "3s", "-heartbeat-interval", "500ms")
    (plain,) = make("p", *quick, "-rejoin", "keep")
    a, b = nodes = make("ab", *quick)
    plain.start()
    for node in nodes:
        node.args += ["-seeds", ",".join(f"127.0.0.1:{n.gossip}" for n in (a, b, plain))]
    start_together(nodes)
    all_see([a, b, plain], active=3)
    wait_for(lambda: all("replication is off" in n.log() for n in nodes), 90, "the fallback")
    write(a, values("before"))

    b.signal(signal.SIGSTOP)
    plain.kill()
    wait_for_refusal(a, "this node has not found its cluster")
    a.signal(signal.SIGSTOP)
    b.signal(signal.SIGCONT)
    wait_for_refusal(b, "this node has not found its cluster")
    a.signal(signal.SIGCONT)

    wait_for(lambda: all(n.ready() and set(members(n)) == {"a", "b"} for n in nodes), 90, "both")
    write(a, values("old"))
    wanted = write(b, values("new"))
    assert read(a, wanted) == wanted
