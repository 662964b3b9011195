# From the checkout, with its directory as the context:
#
#   docker build -f packaging/Dockerfile -t quipu .
#
# or, without pulling any image, of an installed binary (make install):
#
#   packaging/rootfs ~/.local/bin/quipu packaging/root
#   docker build -f packaging/Dockerfile --target from-binary -t quipu packaging
#
# In both the image holds the binary, the libraries it is linked with, and
# nothing else: no shell, no package manager.
#
# A single node makes its own CA and certificates in its volume, and logs how a
# client connects:
#
#   docker run -d --name quipu -p 127.0.0.1:7001:7001 -v quipu:/var/lib/quipu quipu
#   docker cp quipu:/var/lib/quipu/certs/admin .
#   quipu status --bootstrap 127.0.0.1:7001 --certs admin
#
# For clients on other machines, add -e QUIPU_NODE_ID=1 -e QUIPU_PEERS=1=HOST:7001.
#
# Nodes of a cluster share a CA. Each gets a directory from `quipu certs node`,
# which user 10001 must be able to read:
#
#   docker run -d --name quipu-1 --network host -v quipu-1:/var/lib/quipu \
#     -v /etc/quipu/certs:/certs:ro -e QUIPU_SECURITY_CERTS_DIR=/certs \
#     -e QUIPU_NODE_ID=1 -e QUIPU_PEERS=1=a:7001,2=b:7001,3=c:7001 quipu
#
# -e QUIPU_SECURITY_INSECURE=true runs a node without TLS instead.

FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
# The caches keep what was compiled, RocksDB among it, for the next build.
RUN --mount=type=cache,target=/root/.cache/quipu --mount=type=cache,target=/usr/local/cargo/registry \
    CARGO_TARGET_DIR=/root/.cache/quipu/target \
    scripts/rocksdb exec cargo build --profile dist --locked --features quipu/cloud,quipu/rocksdb --bin quipu \
    && packaging/rootfs /root/.cache/quipu/target/dist/quipu /image

# What both kinds of image have in common.
FROM scratch AS node
ENV QUIPU_DATA_DIR=/var/lib/quipu QUIPU_LISTEN=0.0.0.0:7001 QUIPU_HTTP=0.0.0.0:7101
USER 10001:10001
EXPOSE 7001 7101
STOPSIGNAL SIGTERM
# A node that waits for a majority answers and is well. A start after a crash
# scans the journal before anything is answered.
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m --retries=3 \
    CMD ["/quipu", "probe"]
ENTRYPOINT ["/quipu"]
CMD ["serve", "--make-certs"]

FROM node AS from-binary
COPY root/ /
COPY --chown=10001:10001 root.data /var/lib/quipu
VOLUME /var/lib/quipu

FROM node
COPY --from=build /image/ /
COPY --from=build --chown=10001:10001 /image.data /var/lib/quipu
VOLUME /var/lib/quipu
