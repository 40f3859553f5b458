"""A proxy for etcd that answers some renewals as a member does during an election.

Arguments: its port, etcd's port, and N, to refuse every Nth renewal.
"""

import itertools
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc


class Proxy(grpc.GenericRpcHandler):
    def __init__(self, etcd_port, period):
        self.etcd = grpc.insecure_channel(f"127.0.0.1:{etcd_port}", [("grpc.enable_http_proxy", 0)])
        self.refuses = itertools.cycle([True] + [False] * (period - 1))

    def service(self, details):
        def forward(requests, context):
            if details.method.endswith("/LeaseKeepAlive") and next(self.refuses):
                context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
            replies = self.etcd.stream_stream(details.method)(requests)
            context.add_callback(replies.cancel)
            return replies

        return grpc.stream_stream_rpc_method_handler(forward)


if __name__ == "__main__":
    port, etcd_port, period = map(int, sys.argv[1:])
    server = grpc.server(ThreadPoolExecutor(16), [Proxy(etcd_port, period)])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()
