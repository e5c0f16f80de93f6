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
        python: ["3.11"] # the oldest that is supported
        include:
          - os: ubuntu-24.04
            python: "3.14" # that of the image
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades take released versions from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-go@v6 # builds Toxiproxy, and Kafka's clients in Go
        with:
          go-version: stable
          cache: false
      - name: Allow user namespaces, for the chaos suite's machines and the browser's sandbox
        if: runner.os == 'Linux'
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run

  # The README's commands. `make check` would first compile protoc: the pinned grpcio-tools has no wheel for this Python.
  newest-python:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - name: Allow user namespaces, for the chaos suite's machines
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: make demo test
