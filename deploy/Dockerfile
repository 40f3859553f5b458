# One node. From the top of the tree:
#   docker build -f deploy/Dockerfile -t ocache .
#   docker run --stop-timeout 90 --ulimit nofile=65536 -p 127.0.0.1:9000:9000 -p 127.0.0.1:9001:9001 -v ocache:/data ocache
FROM debian:12-slim AS build
WORKDIR /src
COPY tools/deps tools/deps-apt tools/deps-system tools/
RUN tools/deps build
COPY . .
RUN meson setup /build --prefix=/usr -Dtests=disabled \
    && ninja -C /build -j "$(tools/jobs)" \
    && DESTDIR=/out meson install -C /build --no-rebuild

FROM debian:12-slim
# The distribution's own versions get its security fixes: not pinned.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends libisal2 libjansson4 libnghttp2-14 libprotobuf-c1 \
       libsnappy1v5 libssl3 liburing2 libxxhash0 libyaml-0-2 wget \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 1000 --user-group --no-create-home --shell /usr/sbin/nologin ocache \
    && install -d -o ocache -g ocache /data
COPY --from=build /out/usr/bin/ocache /out/usr/bin/ocachecli /usr/bin/
USER 1000
# gRPC; HTTP; gossip between the nodes of a cluster
EXPOSE 9000 9001 7000
VOLUME /data
ENV OCACHE_MAX_VALUE_SIZE=1GiB
# Alive, not ready: a node that loads much data is not to be restarted for it. With TLS, give a check of your own.
HEALTHCHECK --interval=30s --timeout=5s --start-period=10s \
    CMD ["wget", "-q", "--spider", "http://127.0.0.1:9001/health"]
# SIGTERM drains and writes a checkpoint.
STOPSIGNAL SIGTERM
# Arguments of `docker run` replace CMD, so the directory and the address are variables. A -config file may still name others.
ENV OCACHE_DISK=/data OCACHE_LISTEN_ADDR=:9000 OCACHE_ENV_DEFAULTS=disk,listen-addr
ENTRYPOINT ["ocache"]
CMD ["-disk", "/data"]
