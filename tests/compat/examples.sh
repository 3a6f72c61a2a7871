#!/usr/bin/env bash
# Builds a copy of an example of broker/examples in the cache folder, and prints where. Fast if nothing has changed;
# safe to run concurrently. The examples for Python and Node.js need no build: they use the clients of sdk/prepare.sh.
#
#   examples.sh spring-boot|spring-cloud-stream|go
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../broker/examples/$1"
out=${RAFTMQ_CACHE:-$HOME/.cache/raftmq}/examples/$1
mkdir -p "$out"

# Without what a reader's own build has left in the folder.
case $1 in
  go) sources=(go.mod go.sum ./*.go) build=(go build -buildvcs=false) ;;
  *) sources=(pom.xml src) build=(mvn -q -B package) ;;
esac

exec 9>"$out.lock"
flock 9
want=$(find "${sources[@]}" -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum)
if [ "$(cat "$out/.sum" 2>/dev/null)" != "$want" ]; then
  rm -rf "$out"
  mkdir "$out"
  cp -r "${sources[@]}" "$out"
  (cd "$out" && "${build[@]}") >&2
  echo "$want" >"$out/.sum"
fi
echo "$out"
