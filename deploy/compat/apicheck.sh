#!/bin/sh
# Fails if the Go API or the OpenAPI document has changed in a way that breaks a program written for the last release.
set -eu
release=4e410f4223076823166ae50eefed56030075486b
accepted=deploy/compat/oasdiff-accepted.txt
module=github.com/permitd/permitd
apidiff="go run golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f"
oasdiff="go run github.com/oasdiff/oasdiff@v1.39.0"

cd "$(dirname "$0")/../.."
git cat-file -e "$release" || { echo "release $release is not in the git history: run git fetch --unshallow" >&2; exit 1; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$release" | tar -xf - -C "$work"

(cd "$work" && $apidiff -m -w "$work/old.api" "$module")
$apidiff -m -w "$work/new.api" "$module"
$apidiff -m -incompatible "$work/old.api" "$work/new.api" >"$work/changes" # exits with 0 whatever it finds
status=0
if [ -s "$work/changes" ]; then
	echo "incompatible changes of the Go API:"
	cat "$work/changes"
	status=1
fi
$oasdiff breaking --fail-on WARN --format singleline --err-ignore "$accepted" --warn-ignore "$accepted" "$work/openapi/openapi.json" openapi/openapi.json || status=1
exit $status
