"""A connection that carries the calls of many clients survives what one of them does."""

import subprocess

from cli import tool
from h2raw import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    Peer,
    field,
    frame,
    grpc_message,
    request,
    rst,
)
from harness import binary
from ring import Ring

GET, PUT = "/cache.CacheService/Get", "/cache.CacheService/Put"
ENHANCE_YOUR_CALM = 11
RELAYED = (("x-hop", "1"), ("x-forwarded", "true"))


def cancelled(first, count, *headers):
    return b"".join(
        frame(HEADERS, END_HEADERS, s, request(GET, *headers))
        + frame(DATA, END_STREAM, s, grpc_message(field(1, b"k")))
        + rst(s)
        for s in range(first, first + 2 * count, 2)
    )


def test_a_member_may_pass_on_the_cancellations_of_many_clients(tmp_path):
    ring = Ring(tmp_path, 1, workers=1)
    try:
        node = ring.start().nodes[0]
        with Peer(node.grpc_port) as p:
            p.send(cancelled(1, 3000, *RELAYED))
            p.call(9001, GET, field(1, b"absent"), extra=RELAYED)
            assert p.answer(9001).status == 5 and p.goaway is None
        assert node.metrics()["ocache_rpc_rapid_reset_closed_total"] == 0
    finally:
        ring.close()


def test_claiming_to_be_a_member_does_not_lift_the_limit(new_node):
    n = new_node(
        "-cluster-enabled",
        "-node-id",
        "a",
        "-cluster-addr",
        "127.0.0.1:0",
        "-reset-burst",
        "2",
        "-reset-rate",
        "1",
        "-max-streams",
        "8",
    )
    with Peer(n.grpc_port) as p:
        p.call(1, PUT, field(1, b"held"), extra=RELAYED, end=False)
        p.send(cancelled(3, 5000, *RELAYED))
        p.closed()
    assert n.metrics()["ocache_rpc_rapid_reset_closed_total"] == 1


def test_other_calls_finish_on_a_connection_with_too_many_resets(new_node):
    """As behind a proxy. The connection drains, and is cut off only if the resets go on."""
    n = new_node("-reset-burst", "5", "-reset-rate", "1")
    with Peer(n.grpc_port) as p:
        p.call(1, PUT, field(1, b"bystander"), end=False)
        p.send(cancelled(3, 200))
        p.read(lambda: p.goaway is not None, what="GOAWAY")
        p.send(frame(DATA, END_STREAM, 1, grpc_message(field(3, b"value"))))
        assert p.answer(1).status == 0 and p.goaway == 0
    with Peer(n.grpc_port) as p:
        p.call(1, PUT, field(1, b"bystander"), end=False)
        p.send(cancelled(3, 1200))
        assert p.closed() == ENHANCE_YOUR_CALM


def test_data_of_refused_uploads_does_not_end_the_connection(node):
    """nghttp2 1.67 to 1.68.1 ends a connection after 1,000 DATA frames for closed streams."""
    with Peer(node.grpc_port) as p:
        p.call(1, PUT, field(3, b"no key"), end=False)
        p.read(lambda: 1 in p.answers and p.answers[1].reset is not None)
        p.send(frame(DATA, 0, 1, b"x") * 3000)
        p.call(3, GET, field(1, b"absent"))
        assert p.answer(3).status == 5 and p.goaway is None


def test_functions_of_newer_nghttp2_versions_are_used_but_not_required():
    for program in (binary(), tool("ocachecli")):
        listing = subprocess.run(
            ["nm", "-D", program], capture_output=True, text=True, check=True
        ).stdout
        kinds = {line.split()[-1]: line.split()[-2] for line in listing.splitlines()}
        assert (
            kinds["nghttp2_option_set_stream_reset_rate_limit"]
            == kinds["nghttp2_option_set_glitch_rate_limit"]
            == "w"
        )
