name: Toolchains
description: Installs the versions of the languages that Penstock is developed with.

inputs:
  python:
    description: The version of Python.
    default: "3.15"

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: ${{ inputs.python }}
    - uses: actions/setup-go@v6 # builds Toxiproxy, and Kafka's clients in Go
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      shell: bash
    - uses: mamba-org/setup-micromamba@v2 # also installs the programs of .ci/tools
      if: runner.os == 'Linux'
    - name: Install GCC and Maven, which are too old on the runner
      if: runner.os == 'Linux'
      shell: bash
      run: |
        prefix=$RUNNER_TEMP/toolchains
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge gcc=16
        mkdir "$prefix/links"
        ln -s "$prefix"/bin/{cc,gcc} "$prefix/links"
        mvn --batch-mode --quiet dependency:unpack -DoutputDirectory="$prefix" -DmarkersDirectory="$prefix" \
          -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin
        ln -s "$prefix/apache-maven-3.10.3/bin/mvn" "$prefix/links"
        echo "$prefix/links" >>"$GITHUB_PATH"
