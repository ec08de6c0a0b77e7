#!/bin/sh
# `make deploy-test`: applies the manifests to a real Kubernetes API server. Then it builds the images
# and runs the containers of deploy/, without a container engine. ONLY=kubernetes stops after the first
# part, which needs no root. It installs missing programs from Debian and from conda-forge.
set -eu
cd "$(dirname "$0")/../.."
if [ "$(id -u)" = 0 ]; then caches=/var/cache; else caches=${XDG_CACHE_HOME:-$HOME/.cache}; fi
cache=${QUORKER_DEPLOY_CACHE:-$caches/quorker-deploy-test}
mkdir -p "$cache"
export BUILDAH="--root $cache/storage --runroot $cache/run"
export PATH="$cache/kubernetes/bin:$cache/programs/bin:$PATH" PYTHONPATH=tests/deploy

case "${ONLY:-}" in
  "" | kubernetes) ;;
  *) echo "ONLY is '$ONLY': give ONLY=kubernetes, or omit it to run everything" >&2; exit 2 ;;
esac

for program in etcd kube-apiserver kube-controller-manager kubectl; do
  command -v $program > /dev/null && continue
  if ! command -v micromamba > /dev/null; then
    echo "$program is missing: put it on PATH (https://kubernetes.io/releases/download, https://etcd.io)," >&2
    echo "or install micromamba, with which this script takes it from conda-forge" >&2
    exit 2
  fi
  micromamba create -qy -p "$cache/kubernetes" --override-channels -c conda-forge etcd kubernetes-server kubernetes-client
done
.venv/bin/python -m pytest -q -rP tests/deploy/on_api_server.py "$@" || [ $? = 5 ]  # 5: -k selected no test
if [ -n "${ONLY:-}" ]; then exit; fi

if [ "$(id -u)" != 0 ]; then
  echo "the rest of deploy-test needs root, for the networks and users of containers: run it in a virtual machine" >&2
  exit 2
fi

missing=""
for each in buildah bubblewrap:bwrap debootstrap iproute2:ip util-linux:nsenter systemd:systemd-analyze prometheus:promtool; do
  command -v "${each#*:}" > /dev/null || missing="$missing ${each%:*}"
done
if [ -n "$missing" ]; then
  apt-get update -q
  # shellcheck disable=SC2086  # several words
  DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends $missing
fi
if docker compose version > /dev/null 2>&1; then export COMPOSE="docker compose"; else export COMPOSE=docker-compose; fi
if ! $COMPOSE version > /dev/null 2>&1; then
  command -v micromamba > /dev/null || { echo "install docker-compose 2, or micromamba" >&2; exit 2; }
  micromamba create -qy -p "$cache/programs" -c conda-forge docker-compose
fi

# In place of python:3.15-slim, which needs a registry. Debian's Python is too old.
if ! buildah $BUILDAH inspect --type image localhost/python:3.15 > /dev/null 2>&1; then
  base=$(mktemp -d)
  debootstrap --variant=minbase --include=ca-certificates bookworm "$base" > "$cache/debootstrap.log"
  micromamba create -qy -p "$base/opt/python" --relocate-prefix /opt/python --override-channels -c conda-forge python=3.15
  ln -s /opt/python/bin/python3 "$base/usr/local/bin/python3"
  ln -sf /etc/ssl/certs/ca-certificates.crt "$base/opt/python/ssl/cert.pem"
  container=$(buildah $BUILDAH from scratch)
  buildah $BUILDAH add -q "$container" "$base" /
  buildah $BUILDAH commit -q --rm "$container" localhost/python:3.15
  rm -r "$base"
fi

build() {
  buildah $BUILDAH bud -q --pull-never --isolation chroot "$@"
}
with_pip() {
  build -v /etc/ssl/certs:/etc/ssl/certs:ro "$@"
}
with_pip --build-arg PYTHON=localhost/python:3.15 --tag quorker --file deploy/Dockerfile .
with_pip --tag shop examples/shop
with_pip --tag machine --file tests/deploy/machine/Dockerfile .
build --tag postgres:17 tests/deploy/postgres

status=0
unshare --net --mount sh -c 'mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns && ip link set lo up && exec "$@"' sh \
  .venv/bin/python -m pytest -q -rP --durations=0 tests/deploy/test_*.py tests/deploy/use_*.py "$@" || status=$?
buildah $BUILDAH rm --all > /dev/null
buildah $BUILDAH rmi --prune > /dev/null
exit $status
