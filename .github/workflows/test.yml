# Runs the gate for each change, and each part of `scripts/test long` every night.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The scripts are tested on Debian 12, as root. They need the privileges to make namespaces.
    container: &debian
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the previous release is built from the history
      - &prepare
        run: |
          chown -R root: . "$HOME" # git and pip distrust the folders of other users
          rustup component add clippy rustfmt
      - run: .ci/run

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        part: [upgrades, platforms, arm, swarms, hundred, thousand, placement, voters, bugs, fresh, fuzz, overload, jobs, crates, packages, slow, zenoh, frameworks, apps, alerts, hosts, sharing, soak]
    runs-on: ubuntu-24.04
    container: *debian
    steps:
      - *checkout
      - *prepare
      - run: scripts/test long ${{ matrix.part }}
