#!/usr/bin/env bash
# Creates $CACHE/java/{server,client55,client53,client49,client42}.cp, each with a class path in one line, and
# compiles the test programs to $CACHE/java/classes-NAME. Fast if nothing has changed; safe to run concurrently.
# Prints the folder. `classpaths.sh NAME` prints the class path instead, preceded by the compiled test programs.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
out=${RAFTMQ_CACHE:-$HOME/.cache/raftmq}/java
mkdir -p "$out"

stamp() { cat "$@" | sha256sum | cut -d' ' -f1; }

usable() { # FILE: whether every jar that it lists exists
  local jar
  [ -s "$1" ] || return 1
  while IFS= read -r jar; do [ -f "$jar" ] || return 1; done < <(tr ':' '\n' <"$1")
}

resolve() { # NAME
  local name=$1 pom="$here/$1/pom.xml" cp="$out/$1.cp" want version=()
  # ROCKETMQ_VERSION selects another release of the servers and tools than pom.xml.
  if [ "$name" = server ] && [ -n "${ROCKETMQ_VERSION:-}" ]; then version=("-Drocketmq.version=$ROCKETMQ_VERSION"); fi
  want=$(stamp "$pom")${version[*]}
  if usable "$cp" && [ "$(cat "$cp.sum" 2>/dev/null)" = "$want" ]; then return; fi
  echo "resolving $name jars" >&2
  rm -rf "$out/lib-$name.new"
  mvn -q -B -f "$pom" "${version[@]}" dependency:copy-dependencies \
    -DincludeScope=runtime -DoutputDirectory="$out/lib-$name.new" >&2
  rm -rf "$out/lib-$name"
  mv "$out/lib-$name.new" "$out/lib-$name"
  find "$out/lib-$name" -name '*.jar' | LC_ALL=C sort | paste -sd: | tr -d '\n' >"$cp.new"
  mv "$cp.new" "$cp"
  echo "$want" >"$cp.sum"
}

compile() { # NAME SOURCE-FOLDER...
  local name=$1 dst="$out/classes-$1" want
  shift
  local files=()
  while IFS= read -r f; do files+=("$f"); done < <(find "$@" -name '*.java' 2>/dev/null | LC_ALL=C sort)
  [ ${#files[@]} -gt 0 ] || return 0
  want=$(stamp "${files[@]}" "$out/$name.cp")
  if [ "$(cat "$dst/.sum" 2>/dev/null)" = "$want" ]; then return; fi
  rm -rf "$dst.new"
  mkdir -p "$dst.new"
  javac -encoding UTF-8 -nowarn -Xlint:none --release "${release:-8}" -cp "$(cat "$out/$name.cp")" -d "$dst.new" "${files[@]}" 2> >(grep -v '^Note:\|^warning: \[options\]' >&2)
  echo "$want" >"$dst.new/.sum"
  rm -rf "$dst"
  mv "$dst.new" "$dst"
}

exec 9>"$out/.lock"
flock 9
# Few tests need the proxy.
if [ "${1:-}" = proxy ]; then resolve proxy; fi
resolve server
resolve client55
resolve client53
resolve client49
resolve client42
# Few tests use it, and they run programs that were compiled for 4.9.
[ "${1:-}" != client48 ] || resolve client48
compile client55 "$here/src" "$here/src55" "$here/srcwarm"
compile server "$here/srcadmin" "$here/srcwarm"
compile client53 "$here/src" "$here/src55" "$here/srcwarm"
compile client49 "$here/src" "$here/src49" "$here/srcwarm"
compile client42 "$here/src42" "$here/srcwarm"
# The gRPC clients, old brokers and Kafka are fetched only when they are named.
case ${1:-} in
  server49 | server47) resolve "$1" ;;
  import) cp "$out/client55.cp" "$out/$1.cp"; compile "$1" "$here/srcimport" "$here/srcwarm" ;;
  kafka) resolve "$1"; release=17 compile "$1" "$here/srckafka" ;;
  sdk50) resolve "$1"; compile "$1" "$here/srcsdk" ;;
  sdk52 | spring) resolve "$1"; compile "$1" "$here/srcsdk" "$here/src$1" ;;
esac
exec 9>&-

case ${1:-} in
  proxy | server49 | server47) cat "$out/$1.cp" ;;
  "") echo "$out" ;;
  server | client55 | client53 | client49 | client42) echo "$out/classes-$1:$(cat "$out/$1.cp")" ;;
  sdk52 | sdk50 | spring | kafka | import) echo "$out/classes-$1:$(cat "$out/$1.cp")" ;;
  client48) echo "$out/classes-client49:$(cat "$out/$1.cp")" ;;
  *) echo "no such class path: $1" >&2; exit 2 ;;
esac
