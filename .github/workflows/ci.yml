# Runs the parts of `.ci/run full` side by side on Linux, and a short tour of what the manual promises for
# macOS and Windows.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        part: [quick, app, sim, project, rest]
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version-file: package.json
          package-manager-cache: false
      - run: .ci/run ${{ matrix.part }}
        env:
          TMPDIR: ${{ runner.temp }}  # /tmp may be in memory, where the tests of disks would sync nothing.

  other-systems:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install -c constraints.txt ".[celery,cli,dashboard,dramatiq,sim]"
      - run: python tests/platforms/tour.py
      - run: make demo
        if: runner.os == 'macOS'
