#!/bin/sh
# Runs the portable tests on arm64, under an emulator, and checks the Kubernetes files against a real API server. Needs Debian or Ubuntu
# on amd64, Linux 6.7 or later, and micromamba or conda. Kubernetes is installed into $KUBERNETES_CACHE; delete it to get a newer one.
set -eu
cd "$(dirname "$0")/../../.."
go=${GO:-go}
emulator=/usr/lib/binfmt.d/qemu-aarch64.conf
kubernetes=${KUBERNETES_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/permitd/kubernetes}
export CI=true # no test may be skipped

if [ ! -f $emulator ] || ! command -v redis-server >/dev/null; then
	echo "installing qemu-user-static and redis-server"
	sudo="env"
	[ "$(id -u)" = 0 ] || sudo=sudo
	$sudo apt-get -qq update
	$sudo RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get -qq -y install --no-install-recommends qemu-user-static redis-server >/dev/null
fi
if [ ! -x "$kubernetes/bin/kube-apiserver" ]; then
	conda=$(command -v micromamba || command -v mamba || command -v conda) || {
		echo "Kubernetes comes from conda-forge: please install micromamba" >&2
		exit 1
	}
	echo "installing Kubernetes into $kubernetes"
	"$conda" create -q -y -p "$kubernetes" --override-channels -c conda-forge kubernetes-server kubernetes-client etcd >/dev/null
fi

echo "testing on arm64; the first time, compiling takes about five minutes"
# permitd starts itself as a child, so the kernel must know the emulator. It is registered only in a private namespace.
register="mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; cat $emulator >/proc/sys/fs/binfmt_misc/register"
CGO_ENABLED=0 GOARCH=arm64 $go test -vet=off -count=1 -timeout 20m -exec "unshare -Urm sh -ec '$register; exec \"\$@\"' -" \
	./deploy/tests/platforms ./policies/wasm

echo "testing the Kubernetes files"
PATH=$kubernetes/bin:$PATH $go test -vet=off -count=1 -tags kubernetes -run Kubernetes ./deploy/tests/platforms
