#!/bin/sh
# Runs a test binary without the tests that have just passed at their full size. In CI, make test-all gives this script to
# go test -exec, which calls it in the package's folder.
#
# make test has written the file $TESTENV_DEFERRED. Each line has a package, and a pattern of tests that were left out or had
# fewer seeds. A package without a line is one that make test does not run, so it runs whole.
set -eu
binary=$1
shift
package=$("${GO:-go}" list -find .)
tests=$(awk -v package="$package" '$1 == package && !seen[$2]++ { printf "%s%s", bar, $2; bar = "|" }' "$TESTENV_DEFERRED")
[ -z "$tests" ] || set -- "-test.run=^($tests)\$" "$@"
exec "$binary" "$@"
