# The KV cache manager, the orbitkv command, Mooncake, and etcd for the chart. From the top of the tree:
#   docker build -f deploy/kv/Dockerfile -t orbitkv .
#   docker run --stop-timeout 60 --network host --ipc host --cap-add SYS_NICE -v /run/orbitkv:/run/orbitkv orbitkv --pool-size 8gb
FROM debian:12-slim AS build
WORKDIR /src
COPY tools/deps tools/deps-apt tools/deps-system tools/
RUN tools/deps venv
COPY . .
RUN python3 -m venv /opt/orbitkv && /opt/orbitkv/bin/pip install --no-cache-dir ".[mooncake]"

FROM debian:12-slim
# Unpinned, so that a rebuild gets the distribution's security fixes.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends ibverbs-providers libcurl4 libisal2 libjansson4 \
       libnghttp2-14 libnuma1 libprotobuf-c1 libpython3.11 libsnappy1v5 libssl3 liburing2 \
       libxxhash0 libzmq5 python3 etcd-server openssl \
    && rm -rf /var/lib/apt/lists/* \
    && mkdir -p /run/orbitkv
COPY --from=build /opt/orbitkv /opt/orbitkv
ENV PATH=/opt/orbitkv/bin:$PATH ORBITKV_BOOTSTRAP_SOCKET=/run/orbitkv/manager.sock
# A standalone manager then records its drops beside its socket.
ENV XDG_STATE_HOME=/run
# There is no USER: the manager must have the engines' uid, which is 0 in most of their images.
# For others, pass --user, and give /run/orbitkv to that uid.
EXPOSE 9091 50055
# A start touches the whole pool, which can take minutes. The chart allows the same time.
HEALTHCHECK --interval=30s --timeout=5s --start-period=20m \
    CMD ["python3", "-c", "import http.client as h; c = h.HTTPConnection('127.0.0.1', 9091); c.request('GET', '/health'); assert c.getresponse().status == 200"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["orbitkv-cache-manager"]
