#!/bin/sh
# Runs the checks that a release needs besides CI, or those of them that the arguments name. It continues after a failure, and ends
# with a table of results and minutes. It needs the same as .ci/run, and micromamba.
# shellcheck disable=SC2086,SC2317,SC2329 # The list of steps is unquoted, and step calls the functions.
set -eu
cd "$(dirname "$0")/.."

# The quick steps come first.
steps="build redis-matrix firefox nextjs replay ordinary sim model-check race chaos mutate"
[ $# -gt 0 ] || set -- $steps
for name; do
	case " $steps " in
	*" $name "*) ;;
	*) echo "unknown step $name: the steps are $steps" >&2; exit 2 ;;
	esac
done

# shellcheck source=.ci/steps.sh
. .ci/steps.sh

# replays_exactly checks that a seed gives the same trace twice with one schedule, and another trace with another schedule.
# Its argument is the package of the simulation.
replays_exactly() {
	set -- make -s replay PACKAGE="$1" TEST=TestSimulation SEED=1
	for run in first:1 second:1 other:2; do
		trace=$work/${run%:*}
		"$@" SCHEDULE="${run#*:}" >"$trace" || { cat "$trace"; return 1; }
	done
	cmp "$work/first" "$work/second" || { echo "two runs of one schedule gave different traces"; return 1; }
	! cmp -s "$work/first" "$work/other" || { echo "two schedules gave the same trace, so the trace shows nothing"; return 1; }
}

# limits_nextjs builds an application of Next.js with the JavaScript package, and runs the limiters' scenarios against it.
limits_nextjs() {
	app=$work/nextjs
	testdata=deploy/tests/webroutes/testdata
	export NEXT_TELEMETRY_DISABLED=1
	cp -R "$testdata/nextjs" "$app" &&
		sed 's|"[./]*web/static/limiter.js"|"permitd/limiter"|; s|"[./]*web/static/permitd.js"|"permitd"|' \
			"$testdata/orders.mjs" >"$app/orders.mjs" &&
		npm install --loglevel=error --no-audit --no-fund --no-save --install-links --prefix "$app" "$PWD/web/static" &&
		(cd "$app" && node_modules/.bin/next build) &&
		go test -vet=off -count=1 -run '^TestALimiterGuardsARoute$/^Next.js$' ./deploy/tests/webroutes -nextjs "$app"
}

check() {
	case $1 in
	build) make build && serves_without_cgo "$PWD/permitd" ;;
	firefox) go test -vet=off -count=1 -timeout 0 -parallel 4 -run 'AllClients/.*Firefox' ./deploy/tests/conformance -firefox ;;
	nextjs) limits_nextjs ;;
	replay) replays_exactly ./engine/quorum && replays_exactly ./engine ;;
	ordinary) make bench ROWS=ordinary ;;
	*) make "$1" ;;
	esac
}

for name; do step "$name" check "$name"; done

failed=$(failed_steps)
[ -z "$failed" ] || { echo "To repeat the steps that have failed, run: make release-check STEPS=\"$failed\""; exit 1; }
