#!/usr/bin/env bash
# Fetches the tools that the test node needs besides Kubernetes; prints the folder with the programs.
#
#   tools.sh prometheus   only Prometheus and promtool
#   tools.sh bed          also etcd, CoreDNS, Helm and the tools for namespaces and addresses
#   tools.sh node         also containerd, runc, CNI plugins, buildah, mmdebstrap and pause
#
# etcd, containerd and Prometheus are unpacked into the cache and not installed, because their packages would
# start services on this machine. Other missing tools are installed with apt-get.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
home=${RAFTMQ_CACHE:-$HOME/.cache/raftmq}/kube
bin=$home/tools

become=()
[ "$(id -u)" -eq 0 ] || become=(sudo)

apt() { # ARGUMENTS: runs apt-get; if it fails, updates the package lists and tries again
  "${become[@]}" env DEBIAN_FRONTEND=noninteractive apt-get "$@" ||
    { "${become[@]}" apt-get update && "${become[@]}" env DEBIAN_FRONTEND=noninteractive apt-get "$@"; }
}

install_missing() { # PROGRAM=PACKAGE...
  local pair missing=()
  for pair in "$@"; do
    PATH=$PATH:/usr/sbin:/sbin command -v "${pair%%=*}" >/dev/null || missing+=("${pair#*=}")
  done
  [ ${#missing[@]} -eq 0 ] || apt install -y --no-install-recommends "${missing[@]}" >&2
}

unpack() { # PACKAGE PROGRAM...: extracts programs from a Debian package
  local package=$1 program folder
  shift
  [ ! -x "$bin/$1" ] || return 0
  folder=$(mktemp -d)
  (
    cd "$folder"
    # apt downloads as an unprivileged user, which needs access to the folder.
    chmod 755 .
    apt download "$package" >&2
    dpkg -x ./*.deb files
    for program in "$@"; do
      cp "files/usr/bin/$program" "$bin/.$program"
    done
    for program in "$@"; do
      mv "$bin/.$program" "$bin/$program"
    done
  )
  rm -rf "$folder"
}

# Links the Helm of .release/tool, which cannot be installed from inside a node. tests/install may have built one.
link_helm() {
  local PATH=$PATH:$home/../bin program
  program=$("$here/../../../.release/tool" helm env HELM_BIN)
  ln -sf "$(realpath "$(command -v "$program")")" "$bin/helm"
}

# Creates the image of the pause process in the format of `docker save`: one layer with one program.
pause_image() {
  [ ! -f "$bin/pause.tar" ] || return 0
  local folder layer
  folder=$(mktemp -d)
  (
    cd "$folder"
    cc -static -Os -o pause "$here/pause.c"
    tar --owner=0 --group=0 -cf layer.tar pause
    layer=$(sha256sum layer.tar | cut -d' ' -f1)
    printf '{"architecture":"%s","os":"linux","config":{"Entrypoint":["/pause"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
      "$(dpkg --print-architecture)" "$layer" >config.json
    printf '[{"Config":"config.json","RepoTags":["localhost/pause:1"],"Layers":["layer.tar"]}]' >manifest.json
    tar -cf "$bin/.pause.tar" config.json manifest.json layer.tar
    mv "$bin/.pause.tar" "$bin/pause.tar"
  )
  rm -rf "$folder"
}

mkdir -p "$bin"
exec 9>"$home/.tools.lock"
flock 9
if [ "${1:-}" = prometheus ]; then
  unpack prometheus prometheus promtool
  echo "$bin"
  exit
fi
install_missing ip=iproute2 nft=nftables conntrack=conntrack setpriv=util-linux unshare=util-linux
[ "${RAFTMQ_PROXY_MODE:-}" != iptables ] || install_missing iptables=iptables
unpack etcd-server etcd
unpack prometheus prometheus promtool
link_helm
if [ "${1:-}" = node ]; then
  install_missing runc=runc buildah=buildah mmdebstrap=mmdebstrap
  [ -x /usr/lib/cni/ptp ] || apt install -y --no-install-recommends containernetworking-plugins >&2
  unpack containerd containerd containerd-shim-runc-v2 ctr
  pause_image
fi
# packaged.sh brings its own.
origin=$("$here/origin.sh")
[ "$origin" = packaged ] || ln -sf "$("$here/coredns.sh")" "$bin/coredns"
echo "$bin"
