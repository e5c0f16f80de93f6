# Only prepares the machine. What is run stands in .ci/run, so that anyone can run the same.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades take released versions from the history
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - name: Run as root, which the tests with disks of their own need
        if: runner.os == 'Linux'
        run: sudo --preserve-env env "PATH=$PATH" .ci/run
      - if: runner.os != 'Linux'
        run: .ci/run
      - name: Keep the durations, and the plans of worlds that failed
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: reports-${{ strategy.job-index }}
          path: |
            build/reports/
            .simulation/found/
          include-hidden-files: true
          if-no-files-found: ignore
