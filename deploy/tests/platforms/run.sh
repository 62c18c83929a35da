#!/bin/sh
# Runs the portable tests on arm64, under an emulator, checks the Kubernetes files against a real API server, and runs the manual's files for
# Caddy and Traefik. Needs Debian or Ubuntu on amd64, Linux 6.7 or later, and micromamba or conda. Kubernetes is installed into
# $KUBERNETES_CACHE, and the gateways into $GATEWAYS_CACHE; delete them to get newer ones.
set -eu
cd "$(dirname "$0")/../../.."
go=${GO:-go}
emulator=/usr/lib/binfmt.d/qemu-aarch64.conf
kubernetes=${KUBERNETES_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/permitd/kubernetes}
gateways=${GATEWAYS_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/permitd/gateways}
export CI=true # no test may be skipped

if [ ! -f $emulator ] || ! command -v redis-server >/dev/null; then
	echo "installing qemu-user-static and redis-server"
	sudo="env"
	[ "$(id -u)" = 0 ] || sudo=sudo
	$sudo apt-get -qq update
	$sudo RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get -qq -y install --no-install-recommends qemu-user-static redis-server >/dev/null
fi

# from_conda_forge DIRECTORY PACKAGE... installs the packages into the directory.
from_conda_forge() {
	prefix=$1
	shift
	conda=$(command -v micromamba || command -v mamba || command -v conda) || {
		echo "$* come from conda-forge: please install micromamba" >&2
		exit 1
	}
	echo "installing $* into $prefix"
	"$conda" create -q -y -p "$prefix" --override-channels -c conda-forge "$@" >/dev/null
}
[ -x "$kubernetes/bin/kube-apiserver" ] || from_conda_forge "$kubernetes" kubernetes-server kubernetes-client etcd
[ -x "$gateways/bin/traefik" ] || from_conda_forge "$gateways" caddy traefik

echo "testing on arm64; the first time, compiling takes about five minutes"
# permitd starts itself as a child, so the kernel must know the emulator. It is registered only in a private namespace.
register="mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; cat $emulator >/proc/sys/fs/binfmt_misc/register"
CGO_ENABLED=0 GOARCH=arm64 $go test -vet=off -count=1 -timeout 20m -skip Nginx -exec "unshare -Urm sh -ec '$register; exec \"\$@\"' -" \
	./deploy/tests/platforms ./policies/wasm

echo "testing the Kubernetes files"
PATH=$kubernetes/bin:$PATH $go test -vet=off -count=1 -tags kubernetes -run Kubernetes ./deploy/tests/platforms

echo "testing the files for Caddy and Traefik"
PATH=$gateways/bin:$PATH $go test -vet=off -count=1 -tags gateways -run 'Caddy|Traefik' ./deploy/tests/platforms
