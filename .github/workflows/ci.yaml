# Runs `.ci/run` for each pull request, on the bare Debian 12 that it is written for.
#
# NEVER RUN: the project has no public repository yet. The tests check this file with actionlint.
name: ci

on: pull_request

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # Drills make network namespaces, and boot systemd in containers.
      options: --privileged --shm-size=4g
    steps:
      - uses: actions/checkout@v4
      - name: Check and test
        run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: target/cluster-tests/logs
