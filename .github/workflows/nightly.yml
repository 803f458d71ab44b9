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
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .github/as-root ./dev test-upgrade

  bitcask:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: |
          for module in adapters backups dropping full_disk kills old_copies purging scrub space storage_shadow; do
            .github/as-root env MKS_TEST_ENGINE=bitcask ./dev test "$module::"
          done

  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      KUBE_LOCAL_CGROUP: /sys/fs/cgroup/mks-tests
    steps:
      - uses: actions/checkout@v4
        with:
          # One test builds the operator of a release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Prepare the runner for the built-in cluster
        run: |
          echo '+cpu +cpuset +memory +pids' | sudo tee /sys/fs/cgroup/cgroup.subtree_control
          sudo mkdir "$KUBE_LOCAL_CGROUP"
          # Without this module, a pod gets no answer from a Service whose pods are on the same bridge.
          sudo modprobe br_netfilter
      - run: .github/as-root ./dev test --no-skips --lane kubernetes -- --include-ignored

  languages:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .github/as-root ./dev test --no-skips --lane languages -- --include-ignored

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
      - run: ./dev sim --minutes 45
      - run: ./dev sim --linearizable --minutes 30
      - run: ./dev sim --backups --minutes 15
      - run: ./dev sim --month --seeds 200
      - name: The property tests of the logic hold for new cases
        run: PROPTEST_RNG_SEED=$GITHUB_RUN_ID ./dev quick

  chaos:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: ./dev chaos --minutes 60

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
      - name: No npm package has an advisory
        if: ${{ !cancelled() }}
        working-directory: clients/typescript
        run: npm audit --package-lock-only
      - name: No Python package has an advisory
        if: ${{ !cancelled() }}
        run: |
          for requirements in clients/python/requirements-dev.txt guest-sdk/python/requirements.txt; do
            pipx run pip-audit --requirement "$requirements"
          done
