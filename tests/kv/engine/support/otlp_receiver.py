"""OpenTelemetry's gRPC trace service. `otlp_receiver.py PORT` prints each span as JSON."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc


class Receiver(trace_service_pb2_grpc.TraceServiceServicer):
    def Export(self, request, context):
        scopes = (scope for each in request.resource_spans for scope in each.scope_spans)
        for span in (span for scope in scopes for span in scope.spans):
            fields = {a.key: getattr(a.value, a.value.WhichOneof("value")) for a in span.attributes}
            fields |= {"name": span.name, "trace": span.trace_id.hex()}
            fields |= {"parent": span.parent_span_id.hex()}
            fields |= {"began_ns": span.start_time_unix_nano, "ended_ns": span.end_time_unix_nano}
            print(json.dumps(fields, default=str), flush=True)
        return trace_service_pb2.ExportTraceServiceResponse()


server = grpc.server(ThreadPoolExecutor(1))
trace_service_pb2_grpc.add_TraceServiceServicer_to_server(Receiver(), server)
server.add_insecure_port(f"127.0.0.1:{sys.argv[1]}")
server.start()
server.wait_for_termination()
