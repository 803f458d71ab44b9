# A tag such as v0.5.0 builds all packages, and attaches them to a draft of a release. No registry gets them.
# A run by hand only keeps them as artifacts.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - if: github.ref_type == 'tag'
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "::error::Cargo.toml has the version $version"; exit 1; }

  linux:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        # A binary needs the glibc of the system that has built it.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: GLIBC_OLDEST=2.35 ./dev release --rocksdb
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist/mks*
          if-no-files-found: error

  macos:
    needs: version
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo build --locked --release
      - run: |
          brew install coreutils gnu-tar
          PATH="$(brew --prefix coreutils)/libexec/gnubin:$(brew --prefix gnu-tar)/libexec/gnubin:$PATH"
          cargo install --locked --debug --features cli "cargo-about@$(sed -n 's/^cargo_about_version=//p' deploy/commands.sh)"
          deploy/notices >target/notices
          NOTICES=target/notices deploy/package target/release/mks dist tar
      - run: deploy/check-archive dist/mks-*.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: dist/mks*
          if-no-files-found: error

  libraries:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: ./dev release --libraries
      - uses: actions/upload-artifact@v4
        with:
          name: libraries
          # The job `wheels` builds those for older systems too.
          path: |
            dist/mks*
            !dist/*.whl
          if-no-files-found: error

  # A wheel contains compiled crates, so it passes on their licences.
  notices:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: |
          cargo install --locked --debug --features cli "cargo-about@$(sed -n 's/^cargo_about_version=//p' deploy/commands.sh)"
          deploy/notices >LICENSE-THIRD-PARTY
      - uses: actions/upload-artifact@v4
        with:
          name: notices
          path: LICENSE-THIRD-PARTY
          if-no-files-found: error

  wheels:
    needs: notices
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: notices
          path: clients/python
      - uses: PyO3/maturin-action@v1
        with:
          working-directory: clients/python
          rust-toolchain: stable
          manylinux: "2_28"
          args: --locked --release --out ../../dist
      - uses: actions/setup-python@v5
        with:
          python-version: "3.x"
      - name: The wheel installs, and its calls run
        run: |
          python -m pip install --no-index dist/*.whl
          python scripts/check_wheel.py
      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.runner }}
          path: dist/*.whl
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: [linux, macos, libraries, wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - run: deploy/checksums dist
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { is_wanted = $2 == version; next } is_wanted' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --notes-file notes.md
