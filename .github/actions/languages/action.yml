name: Languages
description: Installs the languages that the tests and the release need besides Go, and micromamba.
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
      with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none, generate-run-shell: false}
    # The builds of actions/setup-python are for Ubuntu, and the tests run on Debian.
    - shell: bash
      run: |
        micromamba create -q -y -p "$RUNNER_TEMP/python" --override-channels -c conda-forge "python=$(cat .python-version)" pip
        echo "$RUNNER_TEMP/python/bin" >>"$GITHUB_PATH"
    - uses: actions/setup-node@v7
      with: {node-version: "26"}
    - uses: actions/setup-java@v6
      with: {distribution: temurin, java-version: "25"}
    - uses: stCarolas/setup-maven@v5.1
      with: {maven-version: 3.10.3}
    - uses: dtolnay/rust-toolchain@master
      with: {toolchain: "1.100", targets: wasm32-unknown-unknown}
