#!/bin/bash
# Runs the linters and type checkers of the languages given as arguments, or of all. It goes on after a finding.
# The main Go module is checked whole. Elsewhere, files that existed at $baseline are exempt, and tests need no types.
# shellcheck disable=SC2317,SC2329 # functions are called through variables
set -uo pipefail
cd "$(dirname "$0")/.." || exit
baseline=4e410f4223076823166ae50eefed56030075486b
# A file keeps its exemption when it moves. These expressions turn its path at $baseline into today's.
moves='s#^deploy/(chaos|check)/#deploy/tests/\1/#; s#^deploy/clients/([^/]+)$#deploy/tests/conformance/\1#'
moves+='; /README|permitd/!s#^web/static/#web/console/#'
go=${GO:-go}
tags=modelcheck,mutate # No other step of .ci/run compiles these tests.
go_tool=("$go" tool -modfile="$PWD/.ci/linters/go.mod")
venv=$PWD/deploy/clients/.venv
PATH=$venv/bin:$venv/node_modules/.bin:$PATH
no_tests=(':!*/testdata/*' ':!*_test.*' ':!*.test.*' ':!*/test_*' ':!*/conftest.py' ':!deploy/tests/conformance/*')
status=0

check() {
	echo "$*"
	"$@" && return
	echo "FAILED: $*"
	status=1
}

# select_new sets $files to the new files that match the pathspecs, and fails if there is none.
select_new() {
	local old file
	old=$(git ls-tree -r --name-only "$baseline") || { echo "linting needs the git history: run git fetch --unshallow"; exit 1; }
	old=$(sed -E "$moves" <<<"$old")
	files=()
	while IFS= read -r file; do
		[ ! -f "$file" ] || files+=("$file")
	done < <(git ls-files --cached --others --exclude-standard -- "$@" | grep -v '^web/vendor/' | grep -vxF "$old")
	[ ${#files[@]} -gt 0 ]
}

lint_go() {
	check "$go" fix -tags "$tags" -stringsbuilder=false -diff ./...
	check "${go_tool[@]}" golangci-lint run --build-tags "$tags" ./...
}

lint_modules() {
	local module new
	for module in $(git ls-files '*/go.mod' ':!*/testdata/*' ':!.ci/*'); do
		select_new "${module%go.mod}*.go" && new=true || new=false
		echo "in ${module%go.mod}"
		pushd "${module%go.mod}" >/dev/null || exit
		if $new; then lint_go; else check "$go" vet ./...; fi
		popd >/dev/null || exit
	done
}

lint_python() {
	select_new '*.py' && check ruff check --no-cache --config .ci/ruff.toml "${files[@]}"
	select_new '*.py' "${no_tests[@]}" && check mypy --strict --follow-imports=silent --cache-dir="$venv/mypy" "${files[@]}"
	check mypy --strict --cache-dir="$venv/mypy" deploy/clients/python/permitd
}

lint_javascript() {
	select_new '*.js' '*.mjs' '*.cjs' '*.ts' && NODE_PATH=$venv/node_modules check eslint --config .ci/eslint.config.cjs "${files[@]}"
	select_new 'web/console/*.js' 'web/static/*.js' 'web/docs/*.js' && check tsc_only "${files[@]}"
}

# tsc_only drops the errors in files that are merely imported, which tsc has no option for.
tsc_only() {
	local output
	output=$(tsc --project .ci/tsconfig.json --pretty false) && return
	[[ $output == *"error TS"* ]] || return 127
	! grep -e '^error' -e '^\.ci/' -f <(printf '^%s(\n' "$@") <<<"$output"
}

lint_java() {
	# Its own output directories, because tests may run Maven at the same time.
	check mvn -B -q -f deploy/clients -pl java,spring -Dpermitd.target=target/lint -Dpermitd.spring.target=target/lint test-compile checkstyle:check
}

lint_scripts() {
	select_new '*.sh' && check shellcheck --external-sources "${files[@]}"
	select_new '*.lua' && check luacheck "${files[@]}" --quiet --no-color --std lua51 --no-max-line-length --read-globals redis KEYS ARGV
	check "${go_tool[@]}" actionlint
}

lint_guests() {
	local file
	select_new '*.c' && check cppcheck --quiet --enable=warning,portability --error-exitcode=1 "${files[@]}"
	select_new 'policies/guests/go/*/main.go' && for file in "${files[@]}"; do
		check env GOOS=wasip1 GOARCH=wasm "$go" vet "./${file%/*}"
	done
}

# .ci/run names these too, in two steps.
[ $# -gt 0 ] || set -- go modules python javascript java scripts guests
case $* in
go | "go modules") ;; # These fetch their own linters.
*) .ci/tools.sh lint || exit ;;
esac
for language; do
	declare -F "lint_$language" >/dev/null || { echo "unknown language $language: see $0"; exit 2; }
	"lint_$language"
done
exit $status
