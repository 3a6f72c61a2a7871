# The broker: the `raftmq` binary on a small base image. Runs as user 65532 and supports a read-only root file system.
#
#   docker build -f broker/Dockerfile -t "raftmq:$(.release/version)" .
#
# It needs BuildKit. `--build-arg PROFILE=release` compiles sooner, and optimises less.
#
# Mount a volume at /var/lib/raftmq, or at storePathRootDir if that is set. The broker writes nowhere else.
#
# To use a binary built elsewhere, against the same or an older C library than that of the base image, put it at
# the top of the build context:
#
#   strip --strip-debug -o CONTEXT/raftmq target/release/raftmq
#   docker build -f broker/Dockerfile --build-arg BINARY=prebuilt -t "raftmq:$(.release/version)" CONTEXT
ARG BINARY=build

FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends rsync
COPY . /context
WORKDIR /src
# jemalloc refuses to start on a kernel with larger pages than it was built for, and arm64 has up to 64 KiB.
ENV AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16
ARG PROFILE=release-lto
# Cargo judges a file by its time, and would overlook older files of another clone. So the cache has its own copy of the
# sources, in which rsync rewrites what differs. strip keeps the symbol names for backtraces.
RUN --mount=type=cache,id=raftmq-crates,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=raftmq-build,target=/src,sharing=locked \
    rsync --recursive --links --checksum --delete --exclude=/target /context/ . \
    && cargo build --profile "$PROFILE" --locked -p raftmq \
    && strip --strip-debug -o /raftmq "target/$PROFILE/raftmq"

FROM scratch AS prebuilt
COPY raftmq /raftmq

# Buildah 1.28 overlooks the default of ARG when it chooses the stages to build, so it is repeated here.
FROM ${BINARY:-build} AS binary

# The base image has no certificate authorities, which a bucket behind HTTPS needs. They are copied, not installed, so
# that an image for another architecture needs no emulator.
FROM buildpack-deps:bookworm-curl AS authorities

FROM debian:bookworm-slim
COPY --from=authorities /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=binary --chmod=0755 /raftmq /usr/local/bin/raftmq
USER 65532:65532
# Creates the folder with this user as its owner, which a volume created by Docker inherits. WORKDIR does so even in a
# base image without a shell.
WORKDIR /var/lib/raftmq
ENV HOME=/var/lib/raftmq
# Whoever runs a container chooses which of its ports others can reach.
ENV RAFTMQ_PORTS_PUBLISHED=true
# remoting, slaves, Raft, HTTP, name server, gRPC
EXPOSE 10911 10912 40911 5557 9876 8081
ENTRYPOINT ["raftmq"]
