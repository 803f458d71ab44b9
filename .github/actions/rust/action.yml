name: Rust
description: Installs the version of Rust that Cargo.toml names.

runs:
  using: composite
  steps:
    # The version is pinned, because a new lint in `stable` would fail unrelated changes.
    - shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component rustfmt,clippy \
          --target wasm32-unknown-unknown,wasm32-wasip1
        echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
