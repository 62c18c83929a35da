#!/bin/sh
# Fails if the Go API or the OpenAPI document has changed in a way that breaks a program written for the last release.
# The two files *-accepted.txt beside this script list the changes that are intended.
set -eu
go_accepted=deploy/tests/compat/apidiff-accepted.txt
openapi_accepted=deploy/tests/compat/oasdiff-accepted.txt
module=github.com/permitd/permitd
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The tools are installed, because go run would ask the module proxy at each call.
GOBIN=$work go install -ldflags=-w golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f
GOBIN=$work go install -ldflags=-w github.com/oasdiff/oasdiff@v1.46.0

# With --compile, it only leaves the two tools in Go's build cache.
[ "${1:-}" != --compile ] || exit 0

# apidiff names each internal package that it ignores, so its messages are shown only if it fails.
apidiff() { "$work/apidiff" "$@" 2>"$work/said" || { cat "$work/said" >&2 && false; }; }

cd "$(dirname "$0")/../../.."
go run ./deploy/internal/released/last >"$work/release"
read -r build_flag release <"$work/release"
release_flags="$(go env GOFLAGS) $build_flag"

# incompatible prints what has broken in a package, or with -m in a module. apidiff exits with 0 whatever it finds.
incompatible() {
	path=$1
	shift
	(cd "$release" && export GOFLAGS="$release_flags" && apidiff "$@" -w "$work/old.api" "$path")
	apidiff "$@" -w "$work/new.api" "$path"
	apidiff "$@" -incompatible "$work/old.api" "$work/new.api"
}
incompatible "$module" -m >"$work/reported"

# apidiff does not compare the fields and methods of an internal type that has a public alias. So this compares those types in their
# own packages.
aliased=$(sed -n 's/^\t[A-Za-z]* = \([a-z]*\.[A-Za-z]*\)$/\1/p' "$release/engine/semaphore/aliases.go")
for part in $(echo "$aliased" | cut -d. -f1 | sort -u); do
	names=$(echo "$aliased" | sed -n "s/^$part\.//p" | paste -sd'|')
	incompatible "$module/engine/internal/$part" -allow-internal >"$work/part"
	grep -E "^- (\(\*)?($names)[).:]" "$work/part" >>"$work/reported" || true # grep fails if it finds no line.
done

# No program can import a package that has only tests, so such a package may move.
go list -C "$release" -f '{{if not .GoFiles}}- package {{.ImportPath}}: removed{{end}}' ./... >"$work/suites"

status=0
if grep -vxF -f "$work/suites" -f "$go_accepted" "$work/reported" >"$work/changes"; then
	echo "incompatible changes of the Go API since the last release, which $go_accepted does not list:"
	cat "$work/changes"
	status=1
fi
"$work/oasdiff" breaking --fail-on WARN --format singleline --err-ignore "$openapi_accepted" --warn-ignore "$openapi_accepted" \
	"$release/openapi/openapi.json" openapi/openapi.json || status=1
exit $status
