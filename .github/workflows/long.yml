# Runs the long tier (.ci/long) each night. This workflow is checked with actionlint, and has never run.
name: Long

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    # A job may take six hours, and the whole tier takes longer. The steps of one job share their builds.
    strategy:
      fail-fast: false
      matrix:
        steps:
          - suites rust-clients kms opentofu opensearch
          - seeds instructions follower crashes benchmarks
          - mutants
          - slow-machine upgrade
          - fuzz-endpoint growth outages soak
          - fuzz-parsers crates apple packages vulnerabilities
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # `outages` makes a network namespace, and `packages` runs the image in a chroot.
      options: --init --privileged
    timeout-minutes: 355
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # `upgrade` builds the commits of earlier releases.
      - uses: ./.github/actions/prepare
      - run: .ci/long ${{ matrix.steps }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: long-${{ strategy.job-index }}
          path: |
            target/long/*.log
            target/fuzz/findings
            target/fuzz/parsers/artifacts
