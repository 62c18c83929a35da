#!/bin/sh
# Runs the tests, and names in its last line what was left out: see engine/testenv. Arguments are flags for the tests of the main
# module. With TEST_SUDO=true, the few tests that need root run through sudo.
set -u
cd -P "$(dirname "$0")/.." || exit
go=${GO:-go}
work=$(mktemp -d) || exit
export TESTENV_REPORT="$work/report"
: >"$TESTENV_REPORT"
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
case " $* " in *" -short "*) short=true ;; *) short=false ;; esac

# permitd compiles policies at the priority 10, and gives up after a minute. The whole suite would starve that compiler, so it runs at
# the same priority. The short tests do not have permitd compile large modules.
$short || go="nice -n 10 $go"

# Several tests build the program. They would all compile the same packages at once.
$go build ./server/command || exit

# The deployment files have a module of their own, which is tested at the same time. The cache does not see files outside that module.
case "$($go env GOOS) $short" in
"linux true") printf 'time\t%s\n' "$PWD/deploy/tests/check" >>"$TESTENV_REPORT" ;;
"linux false") { $go test -C deploy/tests/check -vet=off -timeout 15m -count=1 . || echo "go test failed"; } >"$work/deploy" 2>&1 & ;;
*) printf 'Linux\t%s\n' "$PWD/deploy/tests/check" >>"$TESTENV_REPORT" ;;
esac

# Most tests wait for other processes, so a small machine runs more of them at once than it has cores.
[ "$(getconf _NPROCESSORS_ONLN 2>/dev/null || echo 1)" -gt 4 ] || set -- -p 4 -parallel 6 "$@"
status=0
# Packages start in this order. The longest come first, so that none of them is left to run alone at the end.
$go test -vet=off -timeout 20m "$@" ./web ./deploy/tests/conformance ./server/command ./policies ./... || status=1
wait
if [ -f "$work/deploy" ]; then
	cat "$work/deploy"
	if grep -qx "go test failed" "$work/deploy"; then status=1; fi
fi

need_root=$(awk -F '\t' '/^root/ { printf "%s^%s$", bar, $3; bar = "|" }' "$TESTENV_REPORT")
if [ -n "$need_root" ] && [ "${TEST_SUDO:-}" = true ] && [ "$(id -u)" != 0 ] && command -v sudo >/dev/null; then
	others=$(grep -v '^root' "$TESTENV_REPORT")
	printf '%s' "$others" >"$TESTENV_REPORT"
	echo "These tests need root, so they run through sudo: $need_root"
	$go test -vet=off -count=1 -exec 'sudo env CI=true' -run "$need_root" ./server/command || status=1
fi

if [ $status = 0 ]; then result="The tests passed."; else result="Tests FAILED."; fi
if [ -s "$TESTENV_REPORT" ]; then
	count=$(cut -f 2,3 "$TESTENV_REPORT" | sort -u | grep -c .)
	needs() { cut -f 1 | sed 's/ in deploy.*//' | sort -fu | paste -sd , - | sed 's/,/, /g'; }
	if $short; then
		tools=$(grep -vw ^time "$TESTENV_REPORT" | needs)
		echo "$result $count were left out, because they take long or need more than Go${tools:+: $tools}. \`make test\` runs those that this system can."
	else
		echo "$result $count were left out, which need: $(needs <"$TESTENV_REPORT")."
	fi
else
	echo "$result None was left out."
fi
exit $status
