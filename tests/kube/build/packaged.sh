#!/usr/bin/env bash
# Installs conda-forge's builds of Kubernetes and CoreDNS, once, below ${RAFTMQ_CACHE}/kube; prints the folder with the
# programs. This takes seconds, while kubernetes.sh compiles for 20 minutes, but the releases are older.
set -euo pipefail

kubernetes=${RAFTMQ_KUBERNETES_VERSION:-1.34.3}
coredns=1.8.4
home=${RAFTMQ_CACHE:-$HOME/.cache/raftmq}/kube
prefix=$home/packaged-$kubernetes-$coredns

mkdir -p "$home"
exec 9>"$home/.packaged.lock"
flock 9
if [ ! -f "$prefix/.complete" ]; then
  command -v micromamba >/dev/null ||
    { echo "install micromamba, or unset RAFTMQ_KUBERNETES to build Kubernetes with Go" >&2; exit 1; }
  rm -rf "$prefix"
  micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge \
    "kubernetes-server=$kubernetes" "kubernetes-node=$kubernetes" "kubernetes-client=$kubernetes" \
    "coredns=$coredns" >&2
  touch "$prefix/.complete"
fi
echo "$prefix/bin"
