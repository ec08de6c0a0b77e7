# Tests the guarantees each night with new seeds. A re-run gets new seeds too, so repeat a failure from
# its artifact, with `quorker sim replay FILE`.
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
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make verify-night PY=python NIGHT=${{ github.run_number }} ATTEMPT=${{ github.run_attempt }} MACHINE=${{ strategy.job-index }}
      - uses: actions/upload-artifact@v6
        if: failure() || cancelled()
        with:
          name: failures-${{ matrix.os }}-${{ github.run_attempt }}
          path: failures/
