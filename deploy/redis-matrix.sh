#!/bin/sh
# Runs the tests that depend on the kind of Redis on the newest Redis and Valkey of conda-forge, and on Redis 7.4, which
# compose.yaml and the Kubernetes files deploy. make test covers the one on PATH.
# They are installed into $REDIS_CACHE; delete it to get newer ones.
set -eu
cd "$(dirname "$0")/.."
cache=${REDIS_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/permitd}
for package in redis-server valkey-server redis-server=7.4; do
	prefix=$cache/$(echo "$package" | tr '=' -)
	[ -x "$prefix/bin/redis-server" ] && continue # Valkey has that name, too
	conda=$(command -v micromamba || command -v mamba || command -v conda) || {
		echo "$package comes from conda-forge: please install micromamba" >&2
		exit 1
	}
	"$conda" create -q -y -p "$prefix" --override-channels -c conda-forge "$package"
done
tests=$(mktemp -d)
trap 'rm -r "$tests"' EXIT
${GO:-go} test -vet=off -c -o "$tests" ./engine/redisnode ./server/command/internal/servecmd ./server/command/clitests

# run_tests passes the flag by which engine/testenv recognizes go test, so that it isolates these tests too.
run_tests() { "$@" -test.paniconexit0 -test.timeout 5m; }

# test_on prints its output in one piece, since two of them run side by side.
test_on() (
	PATH=$cache/$1/bin:$PATH
	trap 'cat "$tests/$1.log"' EXIT
	{
		redis-server --version
		(cd engine/redisnode && run_tests "$tests/redisnode.test") &&
			(cd server/command/internal/servecmd && run_tests "$tests/servecmd.test" -test.run '^TestRedis') &&
			(cd server/command/clitests && run_tests "$tests/clitests.test" -test.parallel 4 -test.run '^TestRedis')
	} >"$tests/$1.log" 2>&1
)
status=0
test_on redis-server &
test_on valkey-server || status=1
wait $! || status=1
test_on redis-server-7.4 || status=1
exit $status
