"""Every listener of both daemons keeps the limits of docs/reference/listeners.md."""

import contextlib
import re
import select
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import ROOT, wait_for

sys.path += [f"{ROOT}/python", f"{ROOT}/tests/kv"]  # For kvharness.

import kv_listeners
import listeners

ROWS = listeners.ROWS + kv_listeners.ROWS


def check_connections(listener, _):
    """Beyond the cap, a connection is closed for each new one. Afterwards clients are served."""
    sockets = [listener.connect() for _ in range(listener.max_connections + 20)]
    poll = select.poll()
    for s in sockets:
        poll.register(s, select.POLLRDHUP)
    # Before a listener's timeout of 10 s could close them.
    wait_for(lambda: len(poll.poll(0)) >= 20, 9, "connections to be closed")
    for s in sockets:
        s.close()

    def is_served():
        with contextlib.suppress(OSError, AssertionError):
            listener.client()()
            return True

    wait_for(is_served, what="a client to be served")


def resident_bytes(pid, name):
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.search(rf"{name}:\s+(\d+) kB", status)[1]) << 10


def check_hog(listener, open_one):
    listener.with_little_memory()
    ask = listener.client()
    ask()
    Path(f"/proc/{listener.pid}/clear_refs").write_text("5")  # Resets the peak.
    before = resident_bytes(listener.pid, "VmRSS")
    for _ in range(listener.hogs):
        open_one()
        ask()
    grown = resident_bytes(listener.pid, "VmHWM") - before
    print(f"grown by {grown >> 10} KiB")
    assert grown <= listener.memory_bytes


def check_oversized(listener, send):
    send()
    listener.client()()


def check_costly(listener, prepare):
    """bench/deadlines measures for how long the request holds up the other client."""
    request, ask = prepare(), listener.client()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(request)
        while not running.done():
            ask()
        running.result()
    listener.client()()


def check_share(_, run):
    run()


CHECKS = {
    "hog": check_hog,
    "oversized": check_oversized,
    "costly": check_costly,
    "share": check_share,
}


def cases():
    for row in ROWS:
        marks = [pytest.mark.cluster] * (row is listeners.Gossip)
        yield pytest.param(row, check_connections, None, id=f"{row.row}-connections", marks=marks)
        for name in dir(row):
            if (kind := name.partition("_")[0]) in CHECKS:
                own = marks + [pytest.mark.long] * (kind == "costly")
                yield pytest.param(row, CHECKS[kind], name, id=f"{row.row}-{name}", marks=own)


@pytest.mark.parametrize(("row", "check", "case"), list(cases()))
def test_limit(row, check, case, tmp_path):
    with row() as listener:
        listener.start(tmp_path)
        check(listener, case and getattr(listener, case))


def test_each_row_of_the_table_is_tested():
    page = Path(ROOT, "docs/reference/listeners.md").read_text()
    assert re.findall(r"^\| \*\*(.+?)\*\*", page, re.M) == [row.row for row in ROWS]
    for row in ROWS:
        assert {"hog", "oversized", "costly"} <= {name.partition("_")[0] for name in dir(row)}
