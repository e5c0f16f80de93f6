# Builds the files of a release and keeps them as artifacts of the run. It uploads nothing to a package index.
# How wheels are built and tested stands in pyproject.toml.
name: Wheels

on:
  push:
    tags: ["v*"]
  workflow_dispatch: # a trial before the tag

permissions: {}

jobs:
  sdist:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: |
          version=$(python -c 'import penstock; print(penstock.__version__)')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but penstock/__init__.py has the version $version."
            exit 1
          fi
      - run: python -m pip install build==1.6.1 twine==7.0.0
      - run: python -m build --sdist
      - run: python -m twine check --strict dist/*
      - uses: actions/upload-artifact@v4
        with:
          name: sdist
          path: dist/*.tar.gz
          if-no-files-found: error

  # These jobs have no checkout, so they also show that the sdist is complete.
  wheel:
    needs: sdist
    strategy:
      fail-fast: false
      matrix:
        # Each builds for its own processor, and so can test its wheel.
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: sdist
          path: dist
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: python -m pip install cibuildwheel==4.4.0
      - run: python -m cibuildwheel --output-dir wheelhouse dist/*.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.os }}
          path: wheelhouse/*.whl
          if-no-files-found: error
