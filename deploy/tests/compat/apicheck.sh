#!/bin/sh
# Fails if the Go API or the OpenAPI document has changed in a way that breaks a program written for a release since 0.2.
set -eu
accepted=deploy/tests/compat/oasdiff-accepted.txt
module=github.com/permitd/permitd
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The tools are installed, because go run would ask the module proxy at each call.
GOBIN=$work go install -ldflags=-w golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f
GOBIN=$work go install -ldflags=-w github.com/oasdiff/oasdiff@v1.39.0

# With --compile, it only leaves the two tools in Go's build cache.
[ "${1:-}" != --compile ] || exit 0

# apidiff names each internal package that it ignores, so its messages are shown only if it fails.
apidiff() { "$work/apidiff" "$@" 2>"$work/said" || { cat "$work/said" >&2 && false; }; }

cd "$(dirname "$0")/../../.."
apidiff -m -w "$work/new.api" "$module"

# apidiff takes a type that has moved behind an alias for another type, and then does not compare its fields and methods.
# So without_moves drops the changes that differ only in such a package, and moved_type_changes compares the moved types.
moved=$(sed -n 's/^\t[A-Za-z]* = \([a-z]*\.[A-Za-z]*\)$/\1/p' engine/semaphore/aliases.go)
parts=$(echo "$moved" | cut -d. -f1 | sort -u)
for part in $parts; do apidiff -w "$work/$part.api" "$module/engine/internal/$part"; done
without_moves() {
	awk -v packages="$module/engine/(semaphore|internal/[a-z]+)[.]" '{
		types = $0
		gsub(packages, "", types)
		if (!sub(/^[^:]*: changed from /, "", types) || split(types, side, " to ") != 2 || side[1] != side[2]) print
	}'
}
moved_type_changes() {
	for part in $parts; do
		names=$(echo "$moved" | sed -n "s/^$part\.//p" | paste -sd'|')
		apidiff -allow-internal -incompatible "$1" "$work/$part.api" >"$work/part"
		grep -E "^- (\(\*)?($names)[).:]" "$work/part" || true # the package lacks all other names
	done
}

# No program can import a package that has only tests, so such a package may move. This prints what apidiff says of those in a release.
moved_suites() {
	go list -C "$1" -f '{{if not .GoFiles}}- package {{.ImportPath}}: removed{{end}}' ./...
}

# Integers always had 64 bits. The released documents do not say so, and oasdiff would take saying it for a change.
without_width() { grep -v '^ *"format": "int64",$' "$1/openapi/openapi.json"; }
without_width . >"$work/new.json"
status=0
go_flags=$(go env GOFLAGS)
go run ./deploy/internal/released/sources >"$work/releases"
while read -r build_flag release; do
	(
		cd "$release"
		export GOFLAGS="$go_flags $build_flag"
		apidiff -m -w "$work/old.api" "$module"
		apidiff -w "$work/rules.api" "$module/engine/semaphore"
	)
	apidiff -m -incompatible "$work/old.api" "$work/new.api" >"$work/reported" # exits with 0 whatever it finds
	moved_type_changes "$work/rules.api" >>"$work/reported"
	moved_suites "$release" >"$work/suites"
	without_moves <"$work/reported" | grep -vxFf "$work/suites" >"$work/changes" || true # grep fails if no line is left.
	if [ -s "$work/changes" ]; then
		echo "incompatible changes of the Go API since $release:"
		cat "$work/changes"
		status=1
	fi
	without_width "$release" >"$work/old.json"
	"$work/oasdiff" breaking --fail-on WARN --format singleline --err-ignore "$accepted" --warn-ignore "$accepted" "$work/old.json" "$work/new.json" || status=1
done <"$work/releases"
exit $status
