"""A manager whose etcd member has no leader."""

import sys

from kvharness import ROOT, Process, wait_for

SNAPSHOTS = "orbitkv_membership_snapshots_total"
RENEWALS = "orbitkv_membership_keepalives_total"


def behind_proxy(kv, refusal_period, ttl_s):
    etcd, port = kv.etcd(), kv.reserve_port()
    script = ROOT / "tests/kv/leaderless_etcd.py"
    command = [sys.executable, script, port, etcd.port, refusal_period]
    kv.own(Process(kv.directory / "proxy.log", command)).spawn()
    etcd.endpoint = f"http://127.0.0.1:{port}"
    return kv.member(etcd, "a", "a", f"--membership-ttl-secs={ttl_s}")


def test_a_short_election_does_not_pause_remote_work(kv):
    manager = behind_proxy(kv, 2, 12)

    def keeps_its_view():
        """Two renewals have a refusal between them. A stall can also cost the view."""
        before = manager.metrics()
        wait_for(lambda: manager.metric(RENEWALS) >= before[RENEWALS] + 2, "two renewals")
        return manager.is_ready() and manager.metric(SNAPSHOTS) == before[SNAPSHOTS]

    wait_for(keeps_its_view, "a refused renewal without a new snapshot")


def test_a_member_that_stays_without_a_leader_is_left_before_the_lease_ends(kv):
    manager = behind_proxy(kv, 1, 18)
    registrations = "orbitkv_membership_registrations_total"
    wait_for(
        lambda: (now := manager.metrics())[SNAPSHOTS] > now[registrations],
        "a second snapshot of one registration",
    )
