#!/usr/bin/env bash
# Prints where Kubernetes and CoreDNS come from: `packaged` (packaged.sh) or `source` (kubernetes.sh and coredns.sh).
# RAFTMQ_KUBERNETES chooses; without it they are packaged if the machine has micromamba.
set -euo pipefail

origin=source
if command -v micromamba >/dev/null; then origin=packaged; fi
origin=${RAFTMQ_KUBERNETES:-$origin}
case $origin in
  packaged | source) echo "$origin" ;;
  *) echo "RAFTMQ_KUBERNETES must be packaged or source, not $origin" >&2 && exit 2 ;;
esac
