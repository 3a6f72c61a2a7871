# The operator: the `raftmq-operator` binary on a small base image. Runs as user 65532 and supports a read-only root
# file system.
#
#   docker build -f operator/Dockerfile -t "raftmq-operator:$(.release/version)" .
#
# It needs BuildKit.
#
# To use a binary built elsewhere, against the same or an older C library than that of the base image, put it at
# the top of the build context:
#
#   strip --strip-debug -o CONTEXT/raftmq-operator target/release/raftmq-operator
#   docker build -f operator/Dockerfile --build-arg BINARY=prebuilt -t "raftmq-operator:$(.release/version)" CONTEXT
ARG BINARY=build

FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends rsync
COPY . /context
WORKDIR /src
# Cargo judges a file by its time, and would overlook older files of another clone. So the cache has its own copy of the
# sources, in which rsync rewrites what differs. strip keeps the symbol names for backtraces.
RUN --mount=type=cache,id=raftmq-crates,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=raftmq-build,target=/src,sharing=locked \
    rsync --recursive --links --checksum --delete --exclude=/target /context/ . \
    && cargo build --release --locked -p raftmq-operator \
    && strip --strip-debug -o /raftmq-operator target/release/raftmq-operator

FROM scratch AS prebuilt
COPY raftmq-operator /raftmq-operator

# Buildah 1.28 overlooks the default of ARG when it chooses the stages to build, so it is repeated here.
FROM ${BINARY:-build} AS binary

FROM debian:bookworm-slim
COPY --from=binary --chmod=0755 /raftmq-operator /usr/local/bin/raftmq-operator
USER 65532:65532
# metrics and probes
EXPOSE 8080
ENTRYPOINT ["raftmq-operator"]
CMD ["run"]
