#!/bin/sh
# Runs the tests that depend on the kind of Redis on the newest Redis and Valkey of conda-forge; make test covers the one on PATH.
# They are installed into $REDIS_CACHE; delete it to get newer ones.
set -eu
cd "$(dirname "$0")/.."
cache=${REDIS_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/permitd}
for package in redis-server valkey-server; do
	[ -x "$cache/$package/bin/redis-server" ] && continue # Valkey has that name, too
	conda=$(command -v micromamba || command -v mamba || command -v conda) || {
		echo "the newest $package comes from conda-forge: please install micromamba" >&2
		exit 1
	}
	"$conda" create -q -y -p "$cache/$package" --override-channels -c conda-forge "$package"
done
tests=$(mktemp -d)
trap 'rm -r "$tests"' EXIT
${GO:-go} test -vet=off -c -o "$tests" ./engine/redisnode ./server/command
for path in "$cache/redis-server/bin:$PATH" "$cache/valkey-server/bin:$PATH"; do
	PATH=$path
	redis-server --version
	(cd engine/redisnode && "$tests/redisnode.test" -test.timeout 5m)
	(cd server/command && "$tests/command.test" -test.timeout 5m -test.parallel 4 -test.run '^TestRedis')
done
