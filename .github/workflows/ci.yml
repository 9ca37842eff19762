# The first commands of the README on real machines of each system. All other checks are in `.ci/run`.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # New advisories and new releases of Rust appear without a commit.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"

jobs:
  readme:
    name: README on ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal --no-self-update
      - run: rustup default stable
      - run: cargo run -- demo
      - run: cargo test --workspace
        # A failed demo must not hide the results of the tests.
        if: ${{ !cancelled() }}

  dependencies:
    name: Advisories, licences and sources
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal --no-self-update
      - run: rustup default stable
      # The version is fixed, because older ones expect `--config` after `check`.
      - run: cargo install cargo-deny --version 0.22.3 --locked
      - run: cargo deny --config .cargo/deny.toml check
