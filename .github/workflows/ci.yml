# Each push to main, each pull request and each tag runs .ci/run, govulncheck, the portable tests on other systems, the
# image, and the newest versions of the balancers. A tag also runs make release-check, and then
# publishes what make release has made. The other runs have five steps of make release-check instead.
name: CI
on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm # root on Debian, so that make tools can install what tests start
      options: --init --cap-add SYS_ADMIN # tests leave orphans to reap, and one needs a PID namespace
    timeout-minutes: 50
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0} # the compatibility tests build earlier releases
      - run: git config --global --add safe.directory "$PWD"
      - uses: ./.github/actions/languages
      - run: .ci/run

  release-check:
    if: github.ref_type == 'tag'
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --init --cap-add SYS_ADMIN
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0}
      - run: git config --global --add safe.directory "$PWD"
      - uses: ./.github/actions/languages
      - run: make release-check

  newest-redis:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --init --cap-add SYS_ADMIN
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v3
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none, generate-run-shell: false}
      - run: make redis-matrix

  newest-balancers:
    runs-on: ubuntu-latest
    container:
      image: debian:experimental
      options: --init
    timeout-minutes: 20
    steps:
      - run: apt-get -qq update && apt-get -qq -y install ca-certificates curl git redis-server
      - run: apt-get -qq -y -t experimental install haproxy nginx
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true}
      - run: go test -run 'Nginx|Balancers|BehindEachProxy' ./server/command/clitests ./deploy/tests/platforms

  race:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --init --cap-add SYS_ADMIN
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
      - run: make race

  sim:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true}
      - run: make sim

  model-check:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true}
      - run: make model-check

  mutate:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --init
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: make mutate

  govulncheck:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true}
      - run: go run golang.org/x/vuln/cmd/govulncheck@latest ./...

  platforms:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {os: ubuntu-24.04-arm, install: sudo apt-get -qq update && sudo apt-get -qq -y install redis-server}
          - {os: macos-latest, install: brew install redis}
          - {os: windows-latest, flags: -skip "/(failover|notices)"} # it has no redis-server, and releases are not built there
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    defaults:
      run: {shell: bash}
    env:
      MSYS_NO_PATHCONV: "1" # or bash on Windows takes the pattern of -skip for a path
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true}
      - if: matrix.install
        run: ${{ matrix.install }}
      - run: go test -skip Nginx ${{ matrix.flags }} ./deploy/tests/platforms ./policies/wasm ./engine/internal/errno
      - run: go test -run DirectoriesOfKilledProcesses ./policies
      - if: runner.os == 'macOS'
        run: CI=false make test-go # With CI=true, a test would fail for lack of a GNU tool.

  image:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: docker build -t permitd .
      - run: docker run -d --name permitd -e PERMITD_LISTEN=:8000 -v permitd:/data permitd serve --insecure
      - run: timeout 60 sh -c 'until docker ps --filter health=healthy | grep -q permitd; do sleep 1; done'
      - run: docker exec permitd /permitd acquire exports --limit 1 --ttl 1h --url http://127.0.0.1:8000
      - run: docker cp permitd:/licenses/THIRD_PARTY_NOTICES.txt - | grep -a wazero
      - run: docker cp permitd:/usr/share/zoneinfo/Canada/Pacific - | grep -ac TZif

  # CONTRIBUTING.md says what a maintainer must set up.
  release:
    if: startsWith(github.ref, 'refs/tags/v')
    # The newest-* jobs are left out, because another project's release can break them at any time.
    needs: [ci, release-check, govulncheck, platforms, image]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    env:
      PRERELEASE: ${{ contains(github.ref_name, '-') }}
      PUSH_IMAGE: ${{ secrets.DOCKER_TOKEN != '' }} # The condition of a step cannot read a secret.
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0}
      - uses: actions/setup-go@v7
        with: {go-version: "1.27", check-latest: true} # go.mod names 1.27.0, which lacks the security fixes since
      - uses: ./.github/actions/languages
      - run: make release RELEASE_TAG="$GITHUB_REF_NAME"
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --generate-notes --prerelease="$PRERELEASE"
        env:
          GH_TOKEN: ${{ github.token }}
      - if: env.PUSH_IMAGE == 'true'
        uses: docker/setup-buildx-action@v4
      - if: env.PUSH_IMAGE == 'true'
        uses: docker/login-action@v4
        with:
          username: permitd
          password: ${{ secrets.DOCKER_TOKEN }}
      - if: env.PUSH_IMAGE == 'true'
        run: |
          version=${GITHUB_REF_NAME#v}
          tags=(--tag "permitd/permitd:$version")
          [ "$PRERELEASE" = true ] || tags+=(--tag permitd/permitd:latest)
          docker buildx build --platform linux/amd64,linux/arm64 --build-arg VERSION="$version" "${tags[@]}" --push .
