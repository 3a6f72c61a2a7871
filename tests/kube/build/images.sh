#!/usr/bin/env bash
# Builds both images from their Dockerfiles with prebuilt programs and without a registry. Prints the paths of
# the archives for `ctr images import`, one per line.
#
#   images.sh BROKER OPERATOR [BROKER [OPERATOR]]      paths of the programs; the second pair gets the tag `released`
#
# The base image of a Dockerfile's last stage is created from Debian packages of the same release, under the
# same name. Its root file system is cached. The image with the certificate authorities is created likewise.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repo=$(cd "$here/../../.." && pwd)
home=${RAFTMQ_CACHE:-$HOME/.cache/raftmq}/kube
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$repo/Cargo.toml")

# The contents of a small base image: without a shell, and without packages that need their maintainer scripts.
packages=base-files,base-passwd,ca-certificates,libc6,libgcc-s1,netbase,tzdata

storage=$(mktemp -d "${TMPDIR:-/tmp}/raftmq-images.XXXXXX")
trap 'rm -rf "$storage"' EXIT
export STORAGE_DRIVER=vfs BUILDAH_ISOLATION=chroot

build() { # ARGUMENTS: runs buildah with its own storage, without the settings of this machine
  buildah --storage-driver vfs --root "$storage/root" --runroot "$storage/run" "$@" >&2
}

suite() { # IMAGE: its Debian release
  case $1 in
    *bookworm* | *debian12* | *debian:12*) echo bookworm ;;
    *trixie* | *debian13* | *debian:13*) echo trixie ;;
    *) echo "do not know the Debian release of base image $1" >&2; return 1 ;;
  esac
}

tree() { # SUITE: path of the archive with the root file system
  local file=$home/base-$1.tar
  if [ ! -f "$file" ]; then
    mmdebstrap --variant=extract --include="$packages" "$1" "$file.$$.tar" >&2
    mv "$file.$$.tar" "$file"
  fi
  echo "$file"
}

base() { # DOCKERFILE: creates the base image of its last stage
  local name container
  name=$(awk 'toupper($1) == "FROM" { name = $2 } END { print name }' "$1")
  build images --quiet "$name" >/dev/null 2>&1 && return
  container=$(buildah --storage-driver vfs --root "$storage/root" --runroot "$storage/run" from scratch)
  build add --quiet "$container" "$(tree "$(suite "$name")")" /
  # A name without a slash is one of Docker's official images.
  case $name in */*) ;; *) name=docker.io/library/$name ;; esac
  build commit --quiet --rm "$container" "$name"
}

authorities() { # DOCKERFILE: creates the image of its stage `authorities`, with only their file
  local name container folder=$storage/authorities
  name=$(awk 'toupper($1) == "FROM" && $NF == "authorities" { print $2 }' "$1")
  mkdir "$folder"
  tar -xOf "$(tree "$(suite "$name")")" --wildcards './usr/share/ca-certificates/mozilla/*.crt' >"$folder/ca-certificates.crt"
  container=$(buildah --storage-driver vfs --root "$storage/root" --runroot "$storage/run" from scratch)
  build add --quiet "$container" "$folder" /etc/ssl/certs
  build commit --quiet --rm "$container" "docker.io/library/$name"
}

image() { # NAME PROGRAM DOCKERFILE [TAG]: prints the path of the archive
  local version=${4:-$version} kept=$home/images/$1${4:+-$4}.tar
  local context=$storage/$1 archive=$storage/$1.tar
  mkdir -p "$context"
  strip --strip-debug -o "$context/$1" "$2"
  base "$3"
  build build --pull-never --build-arg BINARY=prebuilt --file "$3" --tag "$1:$version" "$context"
  build push --quiet "$1:$version" "docker-archive:$archive:docker.io/library/$1:$version"
  mv "$archive" "$kept"
  echo "$kept"
}

[ $# -ge 2 ] || { sed -n '2,/^set -e/{/^#/p}' "${BASH_SOURCE[0]}" | sed 's/^# \{0,1\}//' >&2; exit 2; }
"$here/tools.sh" node >/dev/null
mkdir -p "$home/images"
authorities "$repo/broker/Dockerfile"
image raftmq "$1" "$repo/broker/Dockerfile"
image raftmq-operator "$2" "$repo/operator/Dockerfile"
[ -z "${3:-}" ] || image raftmq "$3" "$repo/broker/Dockerfile" released
[ -z "${4:-}" ] || image raftmq-operator "$4" "$repo/operator/Dockerfile" released
