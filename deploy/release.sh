#!/bin/sh
# Puts a release into dist/: an archive for each system, the source with the Dockerfile, the wheel, the npm tarball, the jars of the Java
# library and the Spring Boot starter with their sources, an SBOM and checksums. Needs Go, Python with pip, npm, Java and Maven.
# The version is $RELEASE_TAG. Without it, git describe chooses among the tags of the commit, and may pick a release candidate.
#
# release.sh --host DIR VERSION is the quick form for tests: for this system only, from Go's usual build cache, and without an SBOM.
set -eu
if [ "${1:-}" = --host ]; then
	mkdir "$2"
	dist=$(cd "$2" && pwd) version=$3 systems=$(go env GOOS)/$(go env GOARCH) full=
	cd "$(dirname "$0")/.."
else
	cd "$(dirname "$0")/.."
	dist=$PWD/dist version=${RELEASE_TAG:-$(git describe --tags --always --dirty)} full=yes
	systems="linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64 windows/arm64"
	export CGO_ENABLED=0
	rm -rf dist
	mkdir dist
fi
version=${version#v}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

git archive --prefix="permitd_$version/" -o "$dist/permitd_${version}_source.tar.gz" HEAD
git ls-files deploy/clients/python deploy/clients/.mvn deploy/clients/pom.xml deploy/clients/java deploy/clients/spring web/static LICENSE | tar -cf - -T - | tar -xf - -C "$work"
python=$work/deploy/clients/python java=$work/deploy/clients/java spring=$work/deploy/clients/spring js=$work/web/static
for package in "$python" "$js"; do cp LICENSE "$package"; done
# Between tags the packages keep the version of their sources: pip and npm refuse what git describe prints.
if echo "$version" | grep -Eqx '[0-9]+\.[0-9]+\.[0-9]+(-(alpha|beta|rc)\.?[0-9]+)?'; then
	sed -i.bak -E "s/^(version = \"|  \"version\": \"|  <version>)[^\"<]+/\\1$version/" "$python/pyproject.toml" "$js/package.json" "$java/pom.xml" "$spring/pom.xml"
fi
python3 -m pip wheel -q --no-deps --wheel-dir "$dist" "$python"
(cd "$dist" && npm pack --loglevel=error "$js" >/dev/null)
mvn -B -q -f "$work/deploy/clients" -Dmaven.test.skip package
# Users install permitd-*.jar, which must match only one file.
mv "$java"/target/permitd-*-sources.jar "$dist/permitd_${version}_java_sources.jar"
cp "$java"/target/permitd-*.jar "$dist"
mv "$spring"/target/permitd-*-sources.jar "$dist/permitd_${version}_spring_sources.jar"
mv "$spring"/target/permitd-*.jar "$dist/permitd_${version}_spring.jar"

for system in $systems; do
	os=${system%/*} arch=${system#*/} kind=tar.gz
	name=permitd_${version}_${os}_$arch
	[ "$os" = windows ] && kind=zip
	GOOS=$os GOARCH=$arch go build ${full:+-trimpath} -ldflags "-s -w -X github.com/permitd/permitd/server/command.Version=$version" -o "$work/$system/" .
	GOOS=$os GOARCH=$arch deploy/notices.sh >"$work/THIRD_PARTY_NOTICES.txt"
	git archive --prefix="$name/" --add-file="$(ls "$work/$system"/permitd*)" --add-file="$work/THIRD_PARTY_NOTICES.txt" \
		-o "$dist/$name.$kind" HEAD README.md CHANGELOG.md LICENSE deploy/upgrade/README.md
done
if [ -n "$full" ]; then
	go run github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0 bin -json -version "v$version" -output "$dist/permitd_$version.cdx.json" "$work/linux/amd64/permitd"
fi
cd "$dist"
sha256sum permitd* >checksums.txt
cat checksums.txt
