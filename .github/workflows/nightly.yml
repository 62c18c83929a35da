# Repeats the tests every night, to find those that fail by chance.
name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  repeat:
    strategy:
      fail-fast: false
      matrix:
        clocks: [virtual, real]
    runs-on: ubuntu-latest
    container:
      image: golang:1.27-bookworm
      options: --init --cap-add SYS_ADMIN
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v7
      - run: make repeat CLOCKS=${{ matrix.clocks }}
