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
    timeout-minutes: ${{ matrix.script == 'soak' && 360 || 90 }}
    strategy:
      fail-fast: false
      matrix:
        # A change gets a quick verdict, a full one and the short steps of the soak. The whole soak runs weekly, and on request.
        script: ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name) && '["run quick", "run", "soak simulators loom fuzz"]' || '["soak"]') }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade step builds released commits.
          fetch-depth: 0
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - name: Install micromamba, with which the soak installs its S3 server
        if: matrix.script == 'soak'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: bash .ci/${{ matrix.script }}
