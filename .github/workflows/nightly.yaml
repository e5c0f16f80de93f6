# Only prepares the machine. What is run stands in .ci/nightly and the Makefile.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades take released versions from the history
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - name: Run as root, which the tests with disks of their own need
        run: sudo --preserve-env env "PATH=$PATH" .ci/nightly tests

  fresh-worlds:
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: sudo apt-get update && sudo apt-get install --yes libnghttp2-14
      - run: .ci/nightly worlds
      - name: Keep the plans that failed, for `make replay` and `make keep`
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failed-worlds
          path: .simulation/found/
          include-hidden-files: true

  mirrors:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: make chaos SCENARIO=mirror,mirror-failover SEED=${{ github.run_number }}
      - name: Keep the runs, for `penstock-chaos check` and their reports
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: mirror-runs
          path: chaos-runs/
