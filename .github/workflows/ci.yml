name: CI
on: [push, pull_request]
permissions:
  contents: read
env:
  # A new compiler brings new lints and other instruction counts, so it is raised by a commit.
  RUSTUP_TOOLCHAIN: 1.100.1
jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility tests build the previous release
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Cache the previous release and the compiled dependencies
        uses: actions/cache@v6
        with:
          path: ~/.cache/kvstore-ci
          key: ci-ubuntu-24.04-${{ hashFiles('Cargo.*', 'clients/rust/Cargo.lock', '.cargo/config.toml', '.github/workflows/ci.yml', 'tests/compat/rolling.rs') }}
          restore-keys: ci-ubuntu-24.04-
      # As root, the script can install packages, and the tests can create namespaces.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" .ci/run
