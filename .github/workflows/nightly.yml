# Checks that are too slow for every change, or whose result can change without a commit.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  upgrades:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          # The releases are built from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: for release in tests/released/*/; do .github/as-root ./dev test-upgrade "$(basename "$release")"; done

  # This job needs a runner with cgroup v1. On other runners, its cluster tests are skipped.
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .github/as-root ./dev test --lane kubernetes -- --include-ignored

  fuzzing:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: ./dev fuzz --minutes 8

  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: ./dev sim --minutes 90
      - run: ./dev sim --month --seeds 200

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: The SDK builds with the oldest Rust that it promises
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' guest-sdk/Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --locked -p mks-guest-sdk
      - name: No crate has an advisory
        uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
