name: CI
on: [push, pull_request]
permissions:
  contents: read
jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the compatibility tests build the released commits
      # As root, the script can install packages, and the tests can create namespaces.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run
