# shellcheck shell=sh
# What .ci/run and .ci/release-check.sh share. A script that sources this file ends with a table of its steps.

# With this, a test that lacks a program fails, and is not skipped.
export CI=true

# The steps call make, which would print more if it knew that another make has started it.
unset MAKEFLAGS MFLAGS MAKELEVEL

work=$(mktemp -d)
: >"$work/steps"
first_began=$(date +%s)
trap 'print_steps; rm -rf "$work"' EXIT
trap 'exit 130' HUP INT TERM

# step NAME COMMAND... runs the command, and records its result and its time. It succeeds even if the command fails.
step() {
	step_name=$1
	shift
	step_began=$(date +%s)
	echo "==== $step_name"
	if ("$@") 2>&1; then result=passed; else result=FAILED; fi
	seconds=$(($(date +%s) - step_began))
	echo "==== $step_name $result in $seconds s"
	echo "$result $seconds $step_name" >>"$work/steps"
}

# failed_steps prints the names of the steps that have failed, on one line.
failed_steps() { sed -n 's/^FAILED [0-9]* //p' "$work/steps" | paste -sd ' ' -; }

print_steps() {
	echo
	awk -v total=$(($(date +%s) - first_began)) '
		BEGIN { printf "%-28s %-7s %7s\n", "step", "result", "minutes" }
		{ name = $0; sub(/^[^ ]* [^ ]* /, "", name); printf "%-28s %-7s %7.1f\n", name, $1, $2 / 60 }
		END { printf "%-36s %7.1f\n", "from start to end", total / 60 }' "$work/steps"
}

# serves_without_cgo checks that the program at an absolute path has no cgo, like the shipped one, and starts it as a server.
serves_without_cgo() {
	go version -m "$1" | grep -q 'CGO_ENABLED=0$' || { echo "$1 was not built with CGO_ENABLED=0"; return 1; }
	go test -vet=off -count=1 -run '^TestTheProgramWorksOnThisSystem$/^serve$' ./deploy/tests/platforms -program "$1"
}
