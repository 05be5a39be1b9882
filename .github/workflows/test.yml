# Runs .ci/run on every push to a branch and every pull request. release.yml runs it for tags.
# A second job runs the quick tests on arm64.
name: test

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    container:
      image: rust:1.95-bookworm
      # Reaps the servers that tests kill.
      options: --init
    env:
      # Every file of a fresh checkout is new, so incremental state would mostly fill the cache.
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory '*'
      # It fetches RocksDB, cargo-nextest, helm and actionlint.
      - uses: mamba-org/setup-micromamba@v2
        timeout-minutes: 5
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/ferry
          key: rust-1.95-${{ runner.arch }}-${{ hashFiles('Cargo.*', 'scripts/tool', 'tests/python/requirements-*.txt') }}
      - run: .ci/run
        timeout-minutes: 90

  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 100
    container:
      image: rust:1.95-bookworm
      options: --init
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory '*'
      # Without micromamba, the first run compiles RocksDB, as the release does.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/ferry
          key: rust-1.95-${{ runner.arch }}-${{ hashFiles('Cargo.*') }}
      - run: make test
        timeout-minutes: 90
