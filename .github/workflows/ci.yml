name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ contains(matrix.script, '--part') && 360 || 90 }}
    strategy:
      fail-fast: false
      matrix:
        # A change gets a quick verdict, a full one and the short steps of the soak. The whole soak runs weekly, and on request.
        # Its seeds would outlast the limit of a job, so six jobs share them.
        script: >-
          ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name)
          && '["run quick", "run", "soak simulators loom fuzz", "soak upgrade"]'
          || '["soak --part 1/6", "soak --part 2/6 seeds", "soak --part 3/6 seeds",
          "soak --part 4/6 seeds", "soak --part 5/6 seeds", "soak --part 6/6 seeds"]') }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade step builds released commits.
          fetch-depth: 0
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Install micromamba, with which the soak installs its S3 server
        if: matrix.script == 'soak --part 1/6'
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: bash .ci/${{ matrix.script }}
  client:
    strategy:
      matrix:
        system: [macos-15, windows-2025]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install
      - run: cargo build --locked -p ramkeep-client --features serde
