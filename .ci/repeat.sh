#!/bin/sh
# Repeats the tests, to find those that fail by chance. It needs Linux, and takes about an hour of processor time.
#
#   repeat.sh [virtual|real]
#
# Without an argument, it runs both parts. REPEATS is the number of runs in each.
set -u
cd "$(dirname "$0")/.." || exit
case ${1:-} in "" | virtual | real) ;; *) echo "usage: $0 [virtual|real]" >&2; exit 2 ;; esac
repeats=${REPEATS:-3}
status=0

# In virtual time, only the order of goroutines differs between runs, and that order depends on the number of threads.
if [ "${1:-virtual}" = virtual ]; then
	TESTENV_SIZE=go "${GO:-go}" test -vet=off -timeout 90m -count "$repeats" -cpu 2,4 \
		./engine ./engine/quorum ./server/client ./server/httptests ./server/command/internal/proxy ./server/internal/watch \
		./policies ./server/internal/operator ./engine/testenv || status=1
fi

# Tests with real clocks share one core with a busy loop, as on an overloaded machine.
if [ "${1:-real}" = real ]; then
	core=$(taskset -cp $$ | sed 's/.*[ ,-]//')
	taskset -c "$core" sh -c 'while :; do :; done' &
	trap 'kill $!' EXIT
	trap 'exit 130' HUP INT TERM
	taskset -c "$core" .ci/test.sh go -count "$repeats" -timeout 90m || status=1
fi
exit $status
