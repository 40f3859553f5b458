"""Dropping a namespace on every manager."""

import json
import shutil
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from kvharness import DROPS_KEY, hashes, payload, wait_for
from kvpeers import (
    LONG_LEASE,
    NO_RETRIES,
    NO_STALLS,
    PATIENT,
    join,
    read_new_chain,
    restored,
    wait_members,
)
from kvssd import empty_pool, record, ssd, wait_idle
from test_cli import run

import orbitkv
from orbitkv._adapter.drops import DropWatch

BLOCK = 64 << 10
KEYS, OLD, NEW = hashes(8), payload(8 * BLOCK, "old"), payload(8 * BLOCK, "new")
ON_SSD = "orbitkv_ssd_resident_blocks"


def model(manager, identity="model"):
    return manager.connect(instance=identity).namespace(identity, BLOCK)


def namespaces(manager):
    return json.loads(manager.get("/namespaces")[1])["namespaces"]


def is_absent(blocks, keys=KEYS):
    return all(blocks.lookup([key]) == 0 and restored(blocks, [key]) == b"" for key in keys)


def drop_confirmed(blocks):
    """Calls to a restarted member fail until the pause after the last refused connection ends."""

    def confirmed():
        try:
            blocks.drop()
        except orbitkv.Error as error:
            print(error)
            return False
        return True

    wait_for(confirmed, "every member to confirm")


def test_the_endpoint_drops_one_namespace_or_all(kv, disk):
    manager = kv.manager(*ssd(disk))
    blocks, other = model(manager), model(manager, "other")
    assert blocks.save(KEYS, OLD) == other.save(KEYS, OLD) == 8
    wait_idle(manager)
    (row,) = [row for row in namespaces(manager) if row["instances"] == ["model"]]
    name = row.pop("name")
    assert row == {"block_bytes": BLOCK, "blocks": 8, "ssd_blocks": 8, "instances": ["model"]}
    for query in ("", "?namespace=", f"?namespace={name[1:]}", f"?namespace={name[1:]}g", "?all"):
        assert manager.post(f"/cache/drop{query}")[0] == 400
    assert manager.get("/cache/drop?namespace=all")[0] == 405

    with blocks.start_query(KEYS) as lease:
        assert lease.wait() == 8
        assert manager.post(f"/cache/drop?namespace={name}") == (200, '{"status":"ok"}')
        assert {**row, "name": name, "blocks": 0, "ssd_blocks": 0} in namespaces(manager)
        layout = orbitkv.Layout([orbitkv.Piece(bytearray(len(OLD)), BLOCK)])
        assert blocks.start_restore(KEYS, layout, range(8)).wait() == 0
    assert is_absent(blocks)
    assert blocks.save(KEYS[:4], NEW[: 4 * BLOCK]) == 4
    wait_idle(manager)
    manager.kill()
    manager.start()
    assert restored(model(manager), KEYS) == NEW[: 4 * BLOCK]
    assert restored(model(manager, "other"), KEYS) == OLD

    assert manager.post("/cache/drop?namespace=all")[0] == 200
    for gauge in ("ssd_used_bytes", "ssd_resident_bytes", "pool_used_bytes"):
        manager.wait_metric(f"orbitkv_{gauge}", 0)


def test_an_engine_notices_only_its_own_drops_also_across_a_restart(kv, disk):
    manager = kv.manager(*ssd(disk))
    cache = manager.connect()
    model(manager, "own").drop()  # before the engine's time
    watch = DropWatch(cache, [cache.namespace("own", BLOCK)])

    def last_after_drop(name):
        model(manager, name).drop()
        wait_for(watch.follow, "the connection")
        return watch.known.last

    assert last_after_drop("other") == 0
    first = last_after_drop("own")
    assert first > 0
    for name in "other", "own":
        manager.kill()
        wait_for(lambda: not watch.follow(), "the end of the connection")
        manager.start()
        assert (last_after_drop(name) > first) == (name == "own")


def test_the_drop_mark_changes_with_drops_and_survives_a_restart(kv, disk):
    manager = kv.manager(*ssd(disk))
    cache = manager.connect()
    marks = [cache.drop_mark()]
    for identity in ("model", "model", "other"):
        model(manager, identity).drop()
        marks.append(cache.drop_mark())
    assert marks[0] == 1
    assert len(set(marks)) == 4
    manager.kill()
    wait_for(lambda: cache.drop_mark() is None, "the end of the connection")
    manager.start()
    assert manager.connect().drop_mark() == marks[-1]


def test_a_drop_without_a_manager_is_an_error(manager):
    blocks = model(manager)
    blocks.drop()
    manager.kill()
    with pytest.raises(orbitkv.UnavailableError):
        blocks.drop()


def test_a_drop_overtakes_saves_fetches_reads_and_writes(kv, tmp_path, faults):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", ["b"], *ssd(tmp_path / "a"), *PATIENT, env=faults.env, start=False)
    b = kv.member(etcd, "b", ["b"], *ssd(tmp_path / "b"), *PATIENT)
    assert model(a.start()).save(KEYS, OLD) == 8
    empty_pool(a)
    wait_members(a, b)
    a.sync()
    # A fetch at b waits for a read at a. So does a query at a.
    faults.on("stall_read")
    at_a, at_b = model(a), model(b)
    queries = [at_b.start_query(KEYS)]
    wait_for(lambda: a.metric("orbitkv_ssd_prefetch_inflight"), "the fetch to reach the disk")
    queries.append(at_a.start_query(KEYS))
    # A save of unregistered memory moves its data in wait(), and another has only its first slot.
    late_keys, split_keys = hashes(8, "late"), hashes(1, "split")
    late = model(b).start_save(late_keys, orbitkv.Layout([orbitkv.Piece(OLD, BLOCK)]), range(8))
    split = b.connect().namespace("split", [1, 1])
    assert split.start_save(split_keys, orbitkv.Layout([orbitkv.Piece(b"o", 1)]), [0]).wait() == 1

    model(b).drop()
    split.drop()
    faults.off()
    assert [query.wait() for query in queries] == [0, 0]
    assert late.wait() == 0
    assert split.start_save(split_keys, orbitkv.Layout([orbitkv.Piece(b"n", 1)], 1), [0]).wait()
    assert split.lookup(split_keys) == 0
    assert b.post("/cache/memory/cleanup")[0] == 200  # The incomplete block.
    wait_idle(a, b)
    for restart in (False, True):
        for manager in (a, b):
            if restart:
                assert manager.stop() == 0
                manager.start()
            assert is_absent(model(manager), KEYS + late_keys)
            assert manager.metric("orbitkv_cache_resident_blocks") == 0
            manager.wait_metric(ON_SSD, 0)

    wait_members(a, b)
    assert model(a).save(KEYS, NEW) == 8
    empty_pool(a)
    a.sync()
    assert restored(model(b), KEYS) == NEW


def test_a_drop_waits_for_a_write_that_it_overtook(kv, disk, faults):
    manager = kv.manager(*ssd(disk), env=faults.env)
    blocks = model(manager)
    faults.on("stall_write")
    assert blocks.save(KEYS, OLD) == 8
    faults.wait_stalled()
    with ThreadPoolExecutor() as pool:
        reply = pool.submit(manager.post, "/cache/drop?namespace=all")
        wait_for(lambda: blocks.lookup(KEYS) == 0, "the drop to begin")
        faults.off()
        assert reply.result()[0] == 200
    manager.kill()
    assert is_absent(model(manager.start()))


def test_a_directory_that_missed_a_drop_learns_it_from_another(kv, tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    manager = kv.manager(*ssd(first))
    assert model(manager).save(KEYS, OLD) == 8
    wait_idle(manager)
    assert manager.stop() == 0
    manager = kv.manager(*ssd(second))
    model(manager).drop()
    manager.kill()
    assert is_absent(model(kv.manager(*ssd(first, second))))


def test_a_directory_that_cannot_record_a_drop_loses_its_blocks(kv, disk):
    manager = kv.manager(*ssd(disk))
    assert model(manager).save(KEYS, OLD) == model(manager, "other").save(KEYS, OLD) == 8
    wait_idle(manager)
    shutil.copytree(disk, disk.with_name("copy"))
    (disk / "orbitkv.state.new").mkdir()
    model(manager).drop()
    manager.kill()
    for segment in disk.with_name("copy").glob("orbitkv-*"):
        shutil.copy(segment, disk)
    assert is_absent(model(manager.start()))


def test_a_manager_that_was_down_drops_before_it_serves(kv, disk):
    etcd = kv.etcd()
    a, b = kv.member(etcd, "a", ["a"], *PATIENT), kv.member(etcd, "b", ["a"], *ssd(disk), *PATIENT)
    wait_members(a, b)
    assert model(b).save(KEYS, OLD) == model(b, "other").save(KEYS, OLD) == 8
    wait_idle(b)
    assert b.stop() == 0
    a.wait_metric("orbitkv_membership_members", 1)
    model(a).drop()
    assert is_absent(model(b.start(ready=False)))
    b.wait_until(b.is_ready, "b to be ready")
    assert is_absent(model(b))
    assert restored(model(b, "other"), KEYS) == OLD

    # A manager without an SSD forgets the drop, and learns it again.
    assert a.stop() == 0
    assert model(b).save(KEYS, NEW) == 8
    logged = len(a.log())
    wait_members(a.start(), b)
    wait_for(lambda: "another manager has dropped" in a.log()[logged:], "a to learn of the drop")
    b.sync()
    assert restored(model(a), KEYS) == NEW


def test_a_killed_member_serves_its_ssd_while_its_old_lease_lasts(kv, disk):
    etcd, key = kv.etcd(), "/orbitkv/v1/orbitkv/members/b"
    flags = [*ssd(disk), f"--addr=127.0.0.1:{kv.reserve_port()}", *PATIENT]
    a, b = kv.member(etcd, "a", ["a"], *PATIENT), kv.member(etcd, "b", ["a"], *flags)
    for name in ("model", "other", "third"):
        assert model(b, name).save(KEYS, OLD) == 8
    wait_idle(b)
    old = etcd.entries(key)[key]
    b.kill()
    with pytest.raises(orbitkv.Error, match=r"not yet confirmed by: b$"):
        model(a).drop()

    b.start(ready=False)
    assert model(b, "new").save(KEYS, NEW) == 8
    assert restored(model(b, "new"), KEYS) == NEW
    other = model(b, "other")
    wait_for(lambda: other.lookup(KEYS), "b to learn of the drops and serve its SSD")
    assert restored(other, KEYS) == OLD
    assert is_absent(model(b))
    with pytest.raises(orbitkv.Error, match=r"recorded in etcd.* repeat the drop in \d+ s$"):
        model(b, "third").drop()
    assert is_absent(model(b, "third"))
    mark = b.connect().drop_mark()
    wait_for(lambda: a.connect().drop_mark() == mark, "a to learn of b's drop")
    status, text = b.get("/ready")
    assert status == 503 and "previous process" in text
    assert etcd.entries(key)[key] == old

    etcd.call("lease/revoke", ID=old["lease"])
    wait_members(a, b)
    b.sync()
    assert restored(model(a, "other"), KEYS) == OLD
    drop_confirmed(model(b, "third"))


def test_a_manager_that_does_not_answer_is_named_and_drops_later(kv):
    a, b = join(kv, kv.etcd(), "ab", "ab", NO_STALLS, LONG_LEASE)
    a.sync()
    assert model(b).save(KEYS, OLD) == 8
    b.sync()
    assert restored(model(a), KEYS) == OLD
    b.pause()
    with pytest.raises(orbitkv.Error, match=r"not yet confirmed by: b$"):
        model(a).drop()
    b.resume()
    assert is_absent(model(a))
    b.wait_metric("orbitkv_cache_resident_blocks", 0)


def test_a_drop_without_etcd_is_local_until_etcd_returns(kv):
    etcd = kv.etcd()
    a, b = kv.cluster("a", "b", etcd=etcd)
    assert model(a).save(KEYS, OLD) == model(b).save(KEYS, OLD) == 8
    etcd.kill()
    wait_for(lambda: not a.is_ready(), "a to notice")
    assert a.get("/ready")[0] == 200
    status, text = a.post("/cache/drop?namespace=all")
    assert (status, "not registered" in text) == (503, True)
    assert is_absent(model(a))
    etcd.start()
    b.wait_metric("orbitkv_cache_resident_blocks", 0)


def test_a_drop_beats_an_earlier_one_from_a_clock_that_is_ahead(kv, disk):
    disk.mkdir()
    tomorrow_ns = time.time_ns() + 86400 * 10**9
    (disk / "orbitkv.state").write_bytes(record(b"OKVS", 1, struct.pack("<Q", tomorrow_ns)))
    etcd, ttl = kv.etcd(), "--membership-ttl-secs=120"
    b = kv.member(etcd, "b", ["b"], *ssd(disk), ttl)
    assert model(b).save(KEYS, OLD) == 8
    b.pause()  # So a does not know b's epoch when it chooses its own.
    a = kv.member(etcd, "a", ["b"], ttl, NO_RETRIES)
    with ThreadPoolExecutor() as pool:
        reply = pool.submit(a.post, "/cache/drop?namespace=all")
        wait_for(lambda: "dropping blocks" in a.log(), "the drop to begin")
        b.resume()
    assert reply.result()[0] == 200
    assert is_absent(model(b))


def lose_data(etcd):
    etcd.kill()
    shutil.rmtree(next(word for word in etcd.command if "data-dir" in word).partition("=")[2])


def test_a_host_that_was_away_serves_no_dropped_block_after_etcd_has_lost_its_data(kv, disk):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "b", *ssd(disk), "--drain-timeout-secs=0")
    b = kv.member(etcd, "b", "b")
    assert model(a).save(KEYS, OLD) == model(a, "other").save(KEYS, OLD) == 8
    wait_idle(a)
    assert a.stop() == 0
    drop_confirmed(model(b))
    record = etcd.entries(DROPS_KEY)[DROPS_KEY]["value"]
    assert len(record) == len(b"complete\n") + 24 + 40, "one name and its epoch, and no hash"

    lose_data(etcd)
    b.pause()
    a.start(ready=False)
    assert model(a, "new").save(KEYS, NEW) == 8 and restored(model(a, "new"), KEYS) == NEW
    assert is_absent(model(a)) and is_absent(model(a, "other"))
    etcd.start()
    wait_for(lambda: "time to restore it" in a.get("/ready")[1], "a to find the empty record")
    assert is_absent(model(a))
    b.resume()
    a.wait_until(a.is_ready, "the record to be complete")
    assert etcd.entries(DROPS_KEY)[DROPS_KEY]["value"] == record
    assert is_absent(model(a))
    assert restored(model(a, "other"), KEYS) == OLD


def test_a_drop_is_not_confirmed_while_etcd_lacks_it(kv):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", LONG_LEASE)
    etcd.pause()
    status, text = a.post("/cache/drop?namespace=all")
    assert status == 503 and "etcd" in text
    etcd.resume()
    wait_for(lambda: len(etcd.entries(DROPS_KEY)[DROPS_KEY]["value"]) > 9, "the write")


def test_a_drop_of_a_model_covers_namespaces_that_the_asked_manager_has_never_seen(kv, disk):
    def labelled(manager, identity, label="org/model ü"):
        return manager.connect().namespace(identity, BLOCK, model=label)

    etcd, flags = kv.etcd(), [*PATIENT, "--drain-timeout-secs=0"]
    a, b = join(kv, etcd, "ab", "a", *flags)
    assert labelled(b, "running").save(KEYS, OLD) == 8
    assert labelled(b, "kept", "org/other").save(KEYS, OLD) == 8
    mistyped = run(a, "drop", "org/modle")
    assert mistyped.returncode == 1 and "on any registered manager" in mistyped.stderr
    away = kv.member(etcd, "c", "a", *ssd(disk), *flags)
    assert labelled(away, "away").save(KEYS, OLD) == 8
    wait_idle(away)
    assert away.stop() == 0
    a.wait_metric("orbitkv_membership_members", 2)

    assert run(a, "drop", "org/model ü").returncode == 0
    assert is_absent(model(b, "running"))
    assert restored(model(b, "kept"), KEYS) == OLD
    blocks = labelled(away.start(), "away")
    assert blocks.save(KEYS[:4], NEW[: 4 * BLOCK]) == 4
    assert restored(blocks, KEYS) == NEW[: 4 * BLOCK]


def test_a_models_drop_follows_every_label_of_a_namespace(manager):
    prod, canary = (manager.connect().namespace("m", BLOCK, model=n) for n in ("prod", "canary"))
    assert prod.save(KEYS, OLD) == canary.lookup(KEYS) == 8
    assert run(manager, "drop", "prod").returncode == 0
    assert is_absent(prod) and is_absent(canary)


def test_a_models_drop_reaches_an_engine_that_has_been_idle_since_the_last(kv, disk):
    etcd, flags = kv.etcd(), [*PATIENT, "--drain-timeout-secs=0"]
    a = kv.member(etcd, "a", "a", *flags)
    b = kv.member(etcd, "b", "a", *ssd(disk), *flags)
    wait_members(a, b)
    idle, busy = (m.connect().namespace("m", BLOCK, model="name") for m in (a, b))
    assert is_absent(idle) and is_absent(busy)
    assert run(a, "drop", "name").returncode == 0
    assert busy.save(KEYS, OLD) == 8
    wait_idle(b)
    assert b.stop() == 0
    a.wait_metric("orbitkv_membership_members", 1)
    assert run(a, "drop", "name").returncode == 0
    wait_members(a, b.start())
    b.sync()
    assert is_absent(idle)


@pytest.mark.parametrize("in_cluster", [False, True])
def test_a_directory_that_was_absent_during_a_drop_brings_nothing_back(kv, disk, in_cluster):
    manager = kv.member(kv.etcd(), "a", "a", *ssd(disk)) if in_cluster else kv.manager(*ssd(disk))
    assert model(manager).save(KEYS, OLD) == model(manager, "other").save(KEYS, OLD) == 8
    wait_idle(manager)
    assert manager.stop() == 0
    unmounted = disk.rename(disk.with_name("unmounted"))
    model(manager.start()).drop()
    assert manager.stop() == 0
    shutil.rmtree(disk)
    unmounted.rename(disk)
    assert is_absent(model(manager.start()))
    assert restored(model(manager, "other"), KEYS) == OLD


def test_a_standalone_manager_with_an_ssd_needs_its_record_of_drops(kv, disk):
    (kv.directory / "file").touch()
    env = {"XDG_STATE_HOME": str(kv.directory / "file")}
    model(kv.manager(env=env)).drop()
    with pytest.raises(orbitkv.Error, match="set XDG_STATE_HOME"):
        model(kv.manager(*ssd(disk), env=env)).drop()

    manager = kv.manager()
    model(manager).drop()
    assert manager.stop() == 0
    (path,) = (kv.directory / "state/orbitkv").iterdir()
    path.write_bytes(path.read_bytes()[:-1])
    manager.spawn()
    assert manager.wait() == 1 and f"'{path}' is damaged" in manager.log()


def test_a_record_that_is_out_of_reach_costs_only_the_recovered_blocks(kv, disk):
    state, manager = kv.directory / "state", kv.manager(*ssd(disk))
    assert model(manager).save(KEYS, OLD) == model(manager, "other").save(KEYS, OLD) == 8
    wait_idle(manager)
    assert manager.stop() == 0
    unmounted = disk.rename(disk.with_name("unmounted"))
    model(manager.start()).drop()
    assert manager.stop() == 0
    shutil.rmtree(disk)
    unmounted.rename(disk)

    hidden = state.rename(kv.directory / "hidden")
    state.symlink_to("state")  # Unlike a mode, a loop stops root too.
    assert is_absent(model(manager.start()))
    assert "cannot look for the record of drops" in manager.log()
    assert "set XDG_STATE_HOME" in manager.get("/status")[1]
    assert model(manager, "new").save(KEYS, NEW) == 8
    empty_pool(manager)
    assert restored(model(manager, "new"), KEYS) == NEW

    state.unlink()
    hidden.rename(state)
    with pytest.raises(orbitkv.Error, match="set XDG_STATE_HOME"):
        model(manager, "third").drop()  # It must not replace a record that it has not read.
    assert manager.stop() == 0
    assert is_absent(model(manager.start()))
    assert restored(model(manager, "other"), KEYS) == OLD


def test_many_dropped_namespaces_cost_no_other_model_its_blocks(kv, disk):
    etcd, flags = kv.etcd(), [*PATIENT, "--drain-timeout-secs=0"]
    a = kv.member(etcd, "a", "a", *flags)
    away = kv.member(etcd, "b", "a", *ssd(disk), *flags)
    assert model(away).save(KEYS, OLD) == model(away, "other").save(KEYS, OLD) == 8
    wait_idle(away)
    assert away.stop() == 0
    a.wait_metric("orbitkv_membership_members", 1)
    assert a.post("/cache/drop?model=trial")[0] == 200
    for start in range(22):
        with a.connect() as cache:
            for group in range(50):
                cache.namespace(f"{start} {group}", 1, model="trial").lookup(KEYS)
    model(a, "first").drop()
    before = etcd.entries(DROPS_KEY)
    model(a).drop()
    written = [v["value"] for k, v in etcd.entries(DROPS_KEY).items() if v != before.get(k)]
    assert 0 < sum(map(len, written)) <= 2048

    # Only etcd has these drops now.
    assert a.stop() == 0
    assert is_absent(model(away.start()))
    assert restored(model(away, "other"), KEYS) == OLD


def lose_lease(etcd, manager, node, witness):
    """Leaves the manager paused."""
    key = f"/orbitkv/v1/orbitkv/members/{node}"
    manager.pause()
    etcd.call("lease/revoke", ID=etcd.entries(key)[key]["lease"])
    wait_for(lambda: f'"node_id":"{node}"' not in witness.get("/status")[1], "the departure")


def test_a_silent_manager_that_has_left_etcd_is_named_but_fails_no_reset(kv):
    etcd = kv.etcd()
    a, b = join(kv, etcd, "ab", "a", NO_STALLS, LONG_LEASE)
    lose_lease(etcd, b, "b", a)
    later = kv.member(etcd, "c", "a", NO_STALLS, LONG_LEASE)  # It hears of b only from a.
    wait_members(a, later)
    result = run(later, "drop", "all")
    assert result.returncode == 1 and result.stderr.endswith("if they still run: b\n")
    model(later).drop()

    b.kill()
    assert run(a, "drop", "all").returncode == 0


def test_no_drop_asks_a_manager_that_has_said_goodbye(kv):
    etcd, port = kv.etcd(), kv.reserve_port()
    a = kv.member(etcd, "a", "a")
    b = kv.member(etcd, "b", "a", f"--addr=127.0.0.1:{port}", "--drain-timeout-secs=0")
    wait_members(a, b)
    assert b.stop() == 0
    with socket.create_server(("127.0.0.1", port)):  # It never answers, like a host that is off.
        a.wait_metric("orbitkv_membership_members", 1)
        assert run(a, "drop", "all").returncode == 0


def test_another_key_at_its_address_shows_that_a_manager_is_gone(kv):
    etcd, address = kv.etcd(), f"--addr=127.0.0.1:{kv.reserve_port()}"
    a, b = kv.member(etcd, "a", "a"), kv.member(etcd, "b", "a", address)
    wait_members(a, b)
    lose_lease(etcd, b, "b", a)
    b.kill()
    kv.member(kv.etcd(), "other", ["other"], address)
    assert run(a, "drop", "all").returncode == 0


def fill_up(etcd):
    """From now on it refuses writes and leases, as at its quota."""
    member = etcd.call("maintenance/status")["header"]["member_id"]
    etcd.call("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=member)


def test_a_start_without_etcd_withholds_only_recovered_blocks_until_drops_ask_it(kv, disk):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a", *ssd(disk), "--drain-timeout-secs=0")
    for name in ("model", "saved again"):
        assert model(a, name).save(KEYS, OLD) == 8
    wait_idle(a)
    assert a.stop() == 0
    fill_up(etcd)
    etcd.pause()
    a.start(ready=False)
    assert model(a, "new").save(KEYS, NEW) == 8
    assert model(a, "saved again").save(KEYS[:4], OLD[: 4 * BLOCK]) == 4
    empty_pool(a)
    assert restored(model(a, "new"), KEYS) == NEW
    assert restored(model(a, "saved again"), KEYS) == OLD[: 4 * BLOCK]
    assert is_absent(model(a))

    etcd.resume()
    blocks, errors = model(a), "orbitkv_membership_etcd_errors_total"
    refused = a.metric(errors)
    wait_for(lambda: a.metric(errors) >= refused + 2, "a to read the drops, and to get no lease")
    assert is_absent(blocks)
    (alarm,) = etcd.call("maintenance/alarm", action="GET")["alarms"]
    etcd.call("maintenance/alarm", action="DEACTIVATE", **alarm)
    a.wait_until(a.is_ready, "a to register")
    assert restored(blocks, KEYS) == OLD


def waiting_manager(kv, etcd, disk):
    """It serves OLD from its SSD, and waits for the node id b."""
    first = kv.member(etcd, "first", "a", *ssd(disk), "--drain-timeout-secs=0")
    assert model(first).save(KEYS, OLD) == model(first, "other").save(KEYS, OLD) == 8
    wait_idle(first)
    assert first.stop() == 0
    holder = kv.member(etcd, "b", "a", LONG_LEASE, NO_STALLS)
    waiting = kv.member(etcd, "b", "a", *ssd(disk), "--started-by-run", LONG_LEASE, start=False)
    blocks = model(waiting.start(ready=False))
    wait_for(lambda: blocks.lookup(KEYS), "the waiting manager to serve its SSD")
    assert restored(blocks, KEYS) == OLD
    return holder, waiting


def test_a_manager_that_waits_for_its_node_id_confirms_drops(kv, disk):
    etcd = kv.etcd()
    a = kv.member(etcd, "a", "a")
    holder, waiting = waiting_manager(kv, etcd, disk)
    assert "already has a live registration" in waiting.get("/ready")[1]
    blocks = model(waiting)
    waiting.pause()
    with ThreadPoolExecutor() as pool:
        reply = pool.submit(model(a).drop)
        wait_for(lambda: "another manager has dropped" in holder.log(), "the holder to drop")
        assert not wait([reply], timeout=1.5).done
        waiting.resume()
        reply.result()
    assert is_absent(blocks)

    assert holder.stop() == 0
    wait_members(a, waiting)
    waiting.sync()
    assert restored(model(a, "other"), KEYS) == OLD
    assert run(a, "drop", "all").returncode == 0


@pytest.mark.long
def test_a_waiting_manager_that_has_lost_etcd_is_named(kv, disk):
    etcd, prefix = kv.etcd(), "/orbitkv/v1/orbitkv/pending/"
    a = kv.member(etcd, "a", "a", NO_STALLS)
    holder, waiting = waiting_manager(kv, etcd, disk)
    waiting.pause()
    assert holder.stop() == 0
    assert (
        f"not yet confirmed by: b (at 127.0.0.1:{waiting.grpc_port})"
        in run(a, "drop", "all").stderr
    )
    (entry,) = etcd.entries(prefix).values()
    etcd.call("lease/revoke", ID=entry["lease"])
    assert run(a, "drop", "all").stderr.endswith("if they still run: b\n")
    waiting.resume()


def test_a_drop_that_a_full_etcd_refuses_does_not_disturb_the_members(kv):
    etcd, errors = kv.etcd(), "orbitkv_membership_etcd_errors_total"
    a, b = join(kv, etcd, "ab", "a")
    snapshots = a.metric("orbitkv_membership_snapshots_total")
    fill_up(etcd)
    with ThreadPoolExecutor() as pool:
        began = time.monotonic()
        reply = pool.submit(a.post, f"/cache/drop?namespace={'1' * 64}")
        wait_for(lambda: a.metric(errors) >= 7, "seven attempts")
        assert time.monotonic() - began > 1.5  # The pauses double from at least 25 ms.
        read_new_chain(a, b)
        assert a.metric("orbitkv_membership_snapshots_total") == snapshots
        (alarm,) = etcd.call("maintenance/alarm", action="GET")["alarms"]
        etcd.call("maintenance/alarm", action="DEACTIVATE", **alarm)
        assert reply.result()[0] == 200


def test_a_request_that_looked_up_before_a_drop_saves_nothing_in_that_namespace(manager):
    scheduler, blocks, other = manager.connect(), model(manager), model(manager, "other")
    other.drop()
    assert other.lookup(KEYS) == 0
    running = scheduler.drop_mark()
    blocks.drop()
    layout = orbitkv.Layout([orbitkv.Piece(OLD, BLOCK)])
    for worker in (blocks, model(manager)):  # The second has connected after the drop.
        assert worker.save(KEYS, OLD, drop_mark=running) == 0
        assert worker.start_save(KEYS, layout, range(8), drop_mark=running).wait() == 0
    assert is_absent(blocks)
    assert other.save(KEYS, OLD, drop_mark=running) == 8

    later = scheduler.drop_mark()
    other.drop()
    assert blocks.save(KEYS, NEW, drop_mark=later) == 8
