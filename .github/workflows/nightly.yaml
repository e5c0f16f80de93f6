# Only prepares the machine. What is run stands in .ci/nightly and the Makefile.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fresh-worlds:
    runs-on: ubuntu-24.04
    timeout-minutes: 210
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: sudo apt-get update && sudo apt-get install --yes libnghttp2-14
      - run: .ci/nightly
      - name: Keep the plans that failed, for `make replay` and `make keep`
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failed-worlds
          path: |
            .simulation/nightly.txt
            .simulation/found/
          include-hidden-files: true

  mirrors:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - run: make chaos SCENARIO=mirror,mirror-failover SEED=${{ github.run_number }}
      - name: Keep the runs, for `penstock-chaos check` and their reports
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: mirror-runs
          path: chaos-runs/
