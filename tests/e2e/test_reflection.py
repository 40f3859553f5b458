"""gRPC server reflection as tools use it: the client of grpcio-reflection, and grpcurl."""

import json
import os
import subprocess
import threading

import grpc
import pytest
from google.protobuf import message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from golang import go_install
from h2raw import DATA, END_HEADERS, HEADERS, Peer, frame, grpc_message, request
from harness import error_of, wait_for

V1 = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
V1ALPHA = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
SERVICES = {"cache.CacheService", "grpc.health.v1.Health", "grpc.reflection.v1.ServerReflection",
            "grpc.reflection.v1alpha.ServerReflection", "ocache.v1.Objects"}
STREAMS = 64  # of one worker
Request = reflection_pb2.ServerReflectionRequest


def ask(client, requests, path=V1, timeout=20):
    """The two versions differ by their package only."""
    call = client.channel.stream_stream(path, Request.SerializeToString,
                                        reflection_pb2.ServerReflectionResponse.FromString)
    return list(call(iter(requests), timeout=timeout))


def one(client, **kwargs):
    (answer,) = ask(client, [Request(**kwargs)])
    return answer


@pytest.mark.parametrize("path", [V1, V1ALPHA])
def test_lists_the_services_that_are_served(client, path):
    (answer,) = ask(client, [Request(host="a-host", list_services="*")], path)
    assert {s.name for s in answer.list_services_response.service} == SERVICES
    assert answer.valid_host == "a-host"
    assert answer.original_request == Request(host="a-host", list_services="*")


def test_independent_client_builds_every_message_and_calls_with_them(client, node, key):
    database = ProtoReflectionDescriptorDatabase(client.channel)
    pool = DescriptorPool(database)
    assert set(database.get_services()) == SERVICES
    service = pool.FindServiceByName("cache.CacheService")
    assert [m.name for m in service.methods] == [
        "Put", "PutObject", "Get", "Delete", "List", "ListLocal", "ListWithValues", "ListLocalWithValues",
        "GetTopology"]
    assert pool.FindServiceByName("ocache.v1.Objects").methods_by_name["MultiGet"].server_streaming
    # A message that lives in an imported file, and a call with what was learnt.
    topology = pool.FindMessageTypeByName("cache.GetTopologyResponse")
    assert topology.fields_by_name["topology"].message_type.full_name == "cache.ClusterTopology"
    put = message_factory.GetMessageClass(service.methods_by_name["PutObject"].input_type)
    done = message_factory.GetMessageClass(service.methods_by_name["PutObject"].output_type)
    reply = client.channel.unary_unary("/cache.CacheService/PutObject", put.SerializeToString, done.FromString)(
        put(key=key, data=b"by reflection"), timeout=20)
    assert reply.success
    assert client.get(key) == b"by reflection"


@pytest.mark.parametrize("symbol, file", [
    ("cache.CacheService", "cache.proto"),
    ("cache.CacheService.Get", "cache.proto"),
    ("cache.GetRequest", "cache.proto"),
    ("cache.GetRequest.start", "cache.proto"),
    ("cache.NodeInfo", "cluster.proto"),
    ("cache.NodeStatus", "cluster.proto"),
    ("cache.NODE_STATUS_DOWN", "cluster.proto"),
    ("grpc.health.v1.HealthCheckResponse.ServingStatus", "health.proto"),
    ("grpc.health.v1.HealthCheckResponse.SERVING", "health.proto"),
    ("ocache.v1.Objects.DeletePrefix", "ocache.proto"),
    ("grpc.reflection.v1.ServerReflectionRequest.message_request", "reflection.proto"),
    ("grpc.reflection.v1alpha.ServerReflectionRequest", "reflection_v1alpha.proto"),
])
def test_finds_the_file_of_every_kind_of_symbol(client, symbol, file):
    answer = one(client, file_containing_symbol=symbol)
    files = [FileDescriptorProto.FromString(f) for f in answer.file_descriptor_response.file_descriptor_proto]
    assert files[0].name == file
    # What is imported comes along: the answer can be used as it is.
    assert {d for f in files for d in f.dependency} <= {f.name for f in files}
    assert len({f.name for f in files}) == len(files)
    by_name = one(client, file_by_filename=file)
    assert by_name.file_descriptor_response == answer.file_descriptor_response


@pytest.mark.parametrize("question, code", [
    ({"file_containing_symbol": "cache.Nothing"}, grpc.StatusCode.NOT_FOUND),
    ({"file_containing_symbol": "cache"}, grpc.StatusCode.NOT_FOUND),
    ({"file_containing_symbol": "cache."}, grpc.StatusCode.NOT_FOUND),
    ({"file_containing_symbol": ""}, grpc.StatusCode.NOT_FOUND),
    ({"file_containing_symbol": "cache.GetRequest.start.more"}, grpc.StatusCode.NOT_FOUND),
    ({"file_containing_symbol": "GetRequest"}, grpc.StatusCode.NOT_FOUND),
    ({"file_by_filename": "../cache.proto"}, grpc.StatusCode.NOT_FOUND),
    ({"file_containing_extension": {"containing_type": "cache.GetRequest", "extension_number": 7}},
     grpc.StatusCode.NOT_FOUND),
    ({"all_extension_numbers_of_type": "cache.Nothing"}, grpc.StatusCode.NOT_FOUND),
    ({}, grpc.StatusCode.INVALID_ARGUMENT),
])
def test_what_is_not_known_is_an_answer_and_the_stream_goes_on(client, question, code):
    answers = ask(client, [Request(**question), Request(list_services="")])
    assert answers[0].error_response.error_code == code.value[0]
    assert answers[0].error_response.error_message
    assert answers[0].original_request == Request(**question)
    assert {s.name for s in answers[1].list_services_response.service} == SERVICES


def test_a_message_without_extensions_has_an_empty_list_of_them(client):
    answer = one(client, all_extension_numbers_of_type="cache.GetRequest")
    assert answer.all_extension_numbers_response.base_type_name == "cache.GetRequest"
    assert list(answer.all_extension_numbers_response.extension_number) == []


def test_requests_are_bounded(client):
    code, _ = error_of(lambda: one(client, file_containing_symbol="x" * 5000))
    assert code == grpc.StatusCode.RESOURCE_EXHAUSTED
    raw = client.channel.stream_stream(V1, lambda b: b, lambda b: b)
    for garbage in (b"\xff", b"\x22\x05ab", b"\x22\x01\xff", b"\x20\x01"):
        code, text = error_of(lambda: list(raw(iter([garbage]), timeout=20)))
        assert code == grpc.StatusCode.INVALID_ARGUMENT, garbage
        assert "malformed" in text


def test_a_stream_has_a_bound_on_its_requests(client):
    """1000 requests are answered, one more ends the stream. Asked one at a time, as tools do."""
    raw = client.channel.stream_stream(V1, lambda b: b, lambda b: b)
    answered = threading.Semaphore(1)
    answers = []

    def questions():
        for _ in range(1001):
            assert answered.acquire(timeout=30)
            yield b""

    def read():
        for answer in raw(questions(), timeout=100):
            answers.append(answer)
            answered.release()
    code, text = error_of(read)
    assert (code, text) == (grpc.StatusCode.RESOURCE_EXHAUSTED, "too many requests on one stream")
    assert len(answers) == 1000


def test_who_asks_without_reading_is_cut_off(new_node):
    """Answers are many times larger than questions: what a peer does not read is bounded."""
    n = new_node("-workers", "1")
    before = n.metrics()["ocache_rpc_send_used_bytes"]
    peer = Peer(n.grpc_port)
    try:
        peer.send(frame(HEADERS, END_HEADERS, 1, request(V1)))
        question = grpc_message(Request(file_containing_symbol="cache.CacheService").SerializeToString())
        batch = b"".join(frame(DATA, 0, 1, question) for _ in range(200))
        for _ in range(10):  # 2000 answers of more than 2 KiB each, with a window of 64 KiB
            peer.send(batch)
        wait_for(lambda: n.metrics()["ocache_rpc_send_used_bytes"] > before, 20, "queued answers")
        assert n.metrics()["ocache_rpc_send_used_bytes"] - before < 2 << 20
        with n.client() as c:
            assert {s.name for s in one(c, list_services="").list_services_response.service} == SERVICES
    finally:
        peer.close()


def test_streams_are_few_and_the_oldest_makes_room(new_node):
    n = new_node("-workers", "1")
    with n.client() as c:
        raw = c.channel.stream_stream(V1, Request.SerializeToString, lambda b: b)
        end = threading.Event()

        def questions():
            yield Request(list_services="")
            end.wait(60)
        streams = []
        for _ in range(STREAMS):
            streams.append(raw(questions()))
            next(streams[-1])
        streams.append(raw(questions()))
        assert next(streams[-1])  # one more is served
        code, _ = error_of(lambda: next(streams[0]))
        assert code == grpc.StatusCode.RESOURCE_EXHAUSTED
        # A stop does not wait for the others, which would never end by themselves.
        n.signal()
        code, text = error_of(lambda: next(streams[1]))
        end.set()
        assert (code, text) == (grpc.StatusCode.UNAVAILABLE, "the server is shutting down")
        assert n.wait(20) == 0


@pytest.mark.long
@pytest.mark.timeout(1100)
def test_grpcurl_lists_describes_and_calls(node, client, key, tmp_path):
    go_install("github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.3", tmp_path)
    program = tmp_path / "grpcurl"
    address = f"127.0.0.1:{node.grpc_port}"

    def run(*args):
        return subprocess.run([program, "-plaintext", *args], check=True, capture_output=True, text=True,
                              timeout=60).stdout
    assert set(run(address, "list").split()) == SERVICES
    assert "rpc Get ( .cache.GetRequest ) returns ( stream .cache.GetResponse );" in run(
        address, "describe", "cache.CacheService")
    client.put(key, b"by name")
    got = run("-d", json.dumps({"key": key}), address, "cache.CacheService/Get")
    assert json.loads(got) == {"data": "YnkgbmFtZQ=="}
