name: Set up
description: Installs Rust, and restores the build cache of this job.

runs:
  using: composite
  steps:
    # A fixed version: a new lint of `stable` would fail changes that have nothing to do with it.
    - shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component rustfmt,clippy --target wasm32-unknown-unknown
        echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
    - uses: actions/cache@v4
      with:
        # The unpacked servers stay out: they need libraries that ./dev installs with them.
        path: |
          ~/.cargo/registry
          ~/.cache/mks/target/debug
          ~/.cache/mks/target/released
          ~/.cache/mks/target/tools/bin
        key: ${{ github.job }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
        restore-keys: ${{ github.job }}-
