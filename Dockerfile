# syntax=docker/dockerfile:1
# The Quorate server in a slim image, running as an unprivileged user.
#
#   docker build -t quorate .
#   docker run --rm -p 127.0.0.1:7400:7400 -v quorate-data:/var/lib/quorate \
#       -e QUORATE_NODE__CLIENT_LISTEN=0.0.0.0:7400 -e QUORATE_NODE__INSECURE=true quorate      # to try it
#   docker compose -f config/compose.yaml up --build                                           # see its header first
#
# Cargo's directories are cache mounts, so only the first build on a machine compiles RocksDB.

ARG BUILD_IMAGE=docker.io/library/rust:1.95-slim-bookworm
ARG RUNTIME_IMAGE=docker.io/library/debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends g++ libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY .cargo .cargo
COPY Cargo.toml Cargo.lock build.rs ./
COPY src src
COPY console console
COPY data data
COPY config/quorate.toml config/quorate.toml
COPY scripts/lib.sh scripts/
COPY scripts/packaging/dist scripts/packaging/train scripts/packaging/
# PGO=true adds profile-guided optimisation, which compiles Quorate twice.
ARG PGO=false
# sed removes the targets whose files are not copied.
RUN --mount=type=cache,id=quorate-registry,target=/usr/local/cargo/registry \
    --mount=type=cache,id=quorate-target,target=/src/target,sharing=locked \
    sed -E -i '/^\[\[(bench|test|example)\]\]/,/^$/d' Cargo.toml \
    && CARGO_TARGET_DIR=/src/target scripts/packaging/dist --pgo "$PGO" \
    && cp target/dist/quorate /quorate

FROM ${RUNTIME_IMAGE}
ARG VERSION=0.9.0
LABEL org.opencontainers.image.title="quorate" \
      org.opencontainers.image.description="A leaderless, Dynamo-style quorum database" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}"
# RocksDB needs the C++ runtime, the health check needs curl, and HTTPS cache origins need the public CAs.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate \
    && install -d -o quorate -g quorate -m 0750 /var/lib/quorate /var/lib/quorate-membership \
    && install -d /etc/quorate
COPY --from=build /quorate /usr/local/bin/quorate
COPY config/quorate.toml /etc/quorate/quorate.toml
COPY LICENSE packaging/debian/copyright packaging/third-party-notices.txt /usr/share/doc/quorate/
USER quorate
WORKDIR /var/lib/quorate
# The server listens on loopback until you configure addresses and credentials. Mount a file over /etc/quorate/quorate.toml
# (see config/node1.toml), or set QUORATE_... variables.
ENV QUORATE_NODE__DATA_DIR=/var/lib/quorate
VOLUME /var/lib/quorate
# Clients, administration, peers and Redis clients. The Redis listener is off until node.redis_listen is set.
EXPOSE 7400 7401 7402 6379
STOPSIGNAL SIGTERM
# A node is not ready while it rebuilds its replicas. The start period ends at the first success.
HEALTHCHECK --interval=5s --timeout=2s --start-period=1h --retries=3 \
    CMD ["curl", "--noproxy", "*", "--fail", "--silent", "--output", "/dev/null", "http://127.0.0.1:7401/readyz"]
ENTRYPOINT ["quorate"]
CMD ["server", "--config", "/etc/quorate/quorate.toml"]
