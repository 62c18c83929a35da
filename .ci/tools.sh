#!/bin/sh
# Installs what is needed besides Go: with the argument "core" for make test, with "all" for make test-all, and with "lint" for the
# linters. It first lists what is missing.
# Programs come from Debian or Ubuntu. On other systems it only names them, as it does everywhere for Python, Node, Java, Maven and Rust.
# The packages of requirements.txt and package-lock.json go into deploy/clients/.venv.
set -eu
cd "$(dirname "$0")/.."
purpose=${1:-all}
venv=$PWD/deploy/clients/.venv
PATH=$PATH:/usr/sbin
python_linters="ruff==0.17.9 mypy==2.5.0 mypy_extensions==1.2.0 librt==0.17.0 ast_serialize==0.13.1 pathspec==1.1.1"

# Each entry is a program and its Debian package.
core="redis-server:redis-server"
[ "$(uname)" != Linux ] || core="$core setpriv:util-linux"
case $purpose in
core) programs=$core ;;
all) programs="$core git:git cc:build-essential nginx:nginx-light chromium:chromium firefox-esr:firefox-esr curl:curl jq:jq openssl:openssl ssh-agent:openssh-client ps:procps haproxy:haproxy promtool:prometheus systemd-analyze:systemd clang:clang wasm-ld:lld" ;;
lint) programs="git:git cc:build-essential shellcheck:shellcheck luacheck:lua-check cppcheck:cppcheck" ;;
*) echo "usage: $0 [core|all|lint]" >&2; exit 2 ;;
esac
if [ "$purpose" = all ] && [ "$(uname)" = Linux ]; then programs="$programs ip:iproute2"; fi
# Debian also has a Chromium without windows, with which the console's tests are faster.
if [ "$purpose" = all ] && grep -qs '^ID=debian' /etc/os-release; then programs="$programs chromium-headless-shell:chromium-headless-shell"; fi

has() { command -v "$1" >/dev/null; }
has_wasm_target() { [ -d "$(rustc --target wasm32-unknown-unknown --print target-libdir)" ]; }

# has_version NAME LEAST PROGRAM names what the user has to install, and fails, unless the program has at least that version.
has_version() {
	found=$("$3" --version 2>/dev/null | grep -Eo '(^v| )[0-9][0-9.]*' | head -n 1 | tr -d ' v')
	printf '%s\n' "$2" "$found" | sort -V -C && return
	echo "This is yours to install: $1 $2 or later. The PATH has ${found:-no $3}." >&2
	return 1
}

# name_programs says what the user has to install. The tests that need these programs are left out until then.
name_programs() {
	echo "Without apt-get and root, these are yours to install:$debs" >&2
	has brew || return 0
	formulae=
	for deb in $debs; do
		case $deb in
		redis-server) formulae="$formulae redis" ;;
		nginx-light) formulae="$formulae nginx" ;;
		lua-check) formulae="$formulae luacheck" ;;
		# These are part of the system, or have no formula.
		build-essential | procps | chromium* | firefox-esr | systemd) ;;
		*) formulae="$formulae $deb" ;;
		esac
	done
	[ -z "$formulae" ] || echo "With Homebrew: brew install$formulae" >&2
}

install_programs() {
	# sudo may refuse the user, the command or its variables.
	if ! $sudo RUNLEVEL=1 apt-get --version >/dev/null; then
		name_programs
		return
	fi
	# shellcheck disable=SC2086 # a list of words
	set -- $debs
	$sudo apt-get -qq update
	$sudo RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=120 install --no-install-recommends "$@" >/dev/null
}

install_wasm_target() {
	rustup target add wasm32-unknown-unknown >/dev/null 2>&1 || echo "This is yours to install: Rust's target wasm32-unknown-unknown" >&2
}

# The tests of compatibility build earlier releases, and the linters exempt the files of one.
install_history() { git fetch -q --unshallow; }

install_packages() {
	mkdir -p "$venv"
	venv=$(cd "$venv" && pwd -P) # Python refuses to make an environment at a link.
	# Nothing stays from another Python or from other pins.
	grep -qs "^$versions " "$venv/installed" || python3 -m venv --clear "$venv"
	linters='' dev=--omit=dev
	if [ "$purpose" = lint ]; then linters=$python_linters dev=--include=dev; fi
	# shellcheck disable=SC2086 # a list of words
	"$venv/bin/pip" install -q --disable-pip-version-check --no-compile --no-deps -r .ci/requirements.txt $linters
	cp .ci/package.json .ci/package-lock.json "$venv"
	npm install --loglevel=error --no-audit --no-fund --prefix "$venv" $dev
	rm -rf "$venv/node_modules/flatted/golang" # a dependency of eslint ships Go source, which make fmtcheck would read
	echo "$versions all $purpose" >"$venv/installed"
}

# install_libraries downloads what the tests' Maven, Cargo and npm projects need, by building projects like theirs.
install_libraries() {
	scratch=$(mktemp -d)
	generator=$(sed -n 's/.*const version = "\(.*\)"/\1/p' deploy/tests/compat/generated_test.go)
	mvn -B -q -f deploy/clients/java -Dpermitd.target="$scratch/client" -Dmaven.test.failure.ignore install dependency:copy-dependencies
	mvn -B -q -f deploy/clients/java dependency:copy -Dartifact="org.openapitools:openapi-generator-cli:$generator" -DoutputDirectory="$scratch"
	mkdir -p "$scratch/manual/src/test/java"
	sed -n '/^<project>/,/^<\/project>/p' web/docs/java.md >"$scratch/manual/pom.xml"
	echo 'class EmptyTest { @org.junit.jupiter.api.Test void passes() {} }' >"$scratch/manual/src/test/java/EmptyTest.java"
	mvn -B -q -f "$scratch/manual" test
	mvn -B -q -f deploy/clients/spring -Dpermitd.spring.target="$scratch/starter" -DskipTests install dependency:copy-dependencies
	cp web/testdata/projects/spring.xml "$scratch/manual/pom.xml"
	mvn -B -q -f "$scratch/manual" test
	if has cargo; then (cd "$scratch" && cargo new -q policy && cd policy && cargo add -q serde_json@1 && cargo fetch -q); fi
	assemblyscript=$(grep -o 'assemblyscript@[0-9.]*' policies/starter.go)
	npm exec --yes --package="$assemblyscript" -- asc --version >/dev/null
	rm -rf "$scratch"
	echo "$libraries" >"$venv/libraries"
}

steps='' list=''
plan() { steps="$steps $1" list="$list  $2\n"; }

debs='' sudo=env
[ "$(id -u)" = 0 ] || sudo=sudo
for entry in $programs; do
	has "${entry%:*}" || debs="$debs ${entry#*:}"
done
if [ -n "$debs" ] && has apt-get && has $sudo; then
	plan install_programs "with apt-get, as root:$debs"
elif [ -n "$debs" ]; then
	name_programs
fi
if [ "$purpose" != core ]; then
	[ "$(git rev-parse --is-shallow-repository 2>/dev/null)" != true ] || plan install_history "the rest of the git history"
	# A step is left out while a language that it needs is missing.
	packages=true maven=true
	has_version Python "$(cat .python-version)" python3 || packages=false
	has_version Node.js 26 node || packages=false
	has_version Java 25 javac || maven=false
	has_version Maven 3.10 mvn || maven=false
	versions=$({ echo "$python_linters"; python3 --version 2>&1 || true; } | cat - .ci/requirements.txt .ci/package-lock.json | cksum)
	if $packages && ! grep -qs "^$versions .*$purpose" "$venv/installed"; then
		plan install_packages "into deploy/clients/.venv: the packages of .ci/requirements.txt and .ci/package.json"
	fi
fi
if [ "$purpose" = all ]; then
	if has_version Rust 1.100 rustc && ! has_wasm_target; then
		plan install_wasm_target "with rustup: Rust's target wasm32-unknown-unknown"
	fi
	libraries=$(echo "$versions" | cat - deploy/clients/java/pom.xml deploy/clients/spring/pom.xml web/testdata/projects/spring.xml | cksum)
	if $packages && $maven && ! grep -qsx "$libraries" "$venv/libraries"; then
		plan install_libraries "into ~/.m2: permitd's Java client and Spring Boot starter, and the tests' Java libraries. Into ~/.cargo: the crate serde_json"
	fi
fi

[ -z "$steps" ] || printf 'This will be installed:\n%b' "$list"
for step in $steps; do "$step"; done
