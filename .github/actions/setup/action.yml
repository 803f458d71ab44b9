name: Set up
description: Installs Rust, Node.js and micromamba, and restores the build cache of this job.

inputs:
  shared-build:
    description: Whether the job takes the build of this commit from the job `build`, or is that job.
    default: "false"

runs:
  using: composite
  steps:
    - uses: ./.github/actions/rust
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    # ./dev installs MinIO, RocksDB and Kubernetes with micromamba, and skips their tests without it.
    - shell: bash
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba
        sudo ln -sf "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/micromamba
    - uses: actions/cache@v4
      id: cache
      with:
        # The unpacked servers are not cached: they need libraries that ./dev installs when it unpacks them.
        path: |
          ~/.cargo/registry
          ~/.cache/mks/target/debug
          ~/.cache/mks/target/released
          ~/.cache/mks/target/tools/bin
        key: ${{ inputs.shared-build == 'true' && format('build-{0}', github.sha) || format('{0}-{1}', github.job, hashFiles('Cargo.lock', 'Cargo.toml')) }}
        restore-keys: ${{ github.job }}-
    # Cargo compares the times of files, and a checkout is newer than the build of the same commit.
    - if: inputs.shared-build == 'true' && steps.cache.outputs.cache-hit == 'true'
      shell: bash
      run: git ls-tree -r -t -z --name-only HEAD | xargs -0 touch -h --date 2000-01-01
