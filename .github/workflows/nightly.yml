# Tests the guarantees each night with new seeds. A re-run gets new seeds too, so repeat a failure from
# its artifact, with `quorker sim replay FILE`. The job `latest` tests the libraries that users get today.
name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  verify:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make verify-night PY=python NIGHT=${{ github.run_number }} ATTEMPT=${{ github.run_attempt }} MACHINE=${{ strategy.job-index }}
      - uses: actions/upload-artifact@v7
        if: failure() || cancelled()
        with:
          name: failures-${{ matrix.os }}-${{ github.run_attempt }}
          path: failures/

  latest:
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
      - run: make test-latest PY=python
        env:
          TMPDIR: ${{ runner.temp }}  # /tmp may be in memory, where the tests of disks would sync nothing.
