#!/bin/sh
# Prints the licences and notices of all that the program for $GOOS and $GOARCH contains: Go, the linked modules, and the console's libraries.
set -eu
cd "$(dirname "$0")/.."
show() { # TITLE FILE
	printf '\n======== %s ========\n\n' "$1"
	cat "$2"
}

# Distributions move Go's licence out of GOROOT, each to another place. The Go project's modules have the same text.
go_licence=$(go env GOROOT)/LICENSE
[ -f "$go_licence" ] || go_licence=$(go list -f '{{.Module.Dir}}' golang.org/x/sys/cpu)/LICENSE

echo "permitd contains the following software of others."
show "Go $(go env GOVERSION)" "$go_licence"
for file in web/vendor/*.LICENSE; do show "$(basename "$file" .LICENSE), in the console" "$file"; done
modules=$(go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}' .)
echo "$modules" | LC_ALL=C sort -u | while read -r module version dir; do
	files=$(cd "$dir" && find . -type f \( -iname 'licen[cs]e*' -o -iname 'notice*' -o -iname 'copying*' -o -name PATENTS \) ! -name '*.go' ! -path '*/testdata/*')
	[ -n "$files" ] || { echo "$module has no licence file" >&2 && exit 1; }
	echo "$files" | LC_ALL=C sort | while read -r file; do show "$module $version: ${file#./}" "$dir/$file"; done
done
