#!/bin/sh
# Runs make with these arguments as on a Linux machine that has never seen permitd: in a copy of the checkout without its .venv, and with
# empty caches for Go, the earlier releases, Maven, Cargo, pip and npm. Programs that are installed stay installed.
set -eu
cd "$(dirname "$0")/.."
cold=$(mktemp -d)
trap 'chmod -R u+w "$cold"; rm -rf "$cold"' EXIT # Go makes its modules read-only.
trap 'exit 130' INT TERM
mkdir "$cold/permitd" "$cold/cargo"
tar -cf - --exclude=.venv --exclude=target --exclude=permitd-data . | tar -xf - -C "$cold/permitd"

cargo_config=${CARGO_HOME:-$HOME/.cargo}/config.toml # It may name a mirror.
[ ! -f "$cargo_config" ] || cp "$cargo_config" "$cold/cargo"
export GOCACHE="$cold/go-build" GOMODCACHE="$cold/go-modules" XDG_CACHE_HOME="$cold/cache"
export MAVEN_OPTS="${MAVEN_OPTS:-} -Dmaven.repo.local=$cold/maven" CARGO_HOME="$cold/cargo" npm_config_cache="$cold/npm"
unset GOFLAGS

began=$(date +%s)
cd "$cold/permitd"
make "$@"
echo "With empty caches, make $* took $(($(date +%s) - began)) s."
