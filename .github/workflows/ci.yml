name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

# Together, these jobs do what .ci/run does on one machine, but run the long lanes whole, and all fresh seeds.
jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .github/as-root ./dev lint

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          shared-build: "true"
      - run: .github/as-root ./dev test --no-run --lane integration --lane kubernetes

  test:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        lane: [product, integration, cluster, simulation, deliberate-bugs, fresh-seeds, languages, python, clients, kubernetes, deploy, bench]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          shared-build: "true"
      # Tests of network partitions, full disks and containers need root, and CI may not skip them.
      - run: .github/as-root ./dev test --lane ${{ matrix.lane }}
