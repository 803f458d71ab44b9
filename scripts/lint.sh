#!/usr/bin/env bash
# `./dev lint`: all linters, the cheap ones first. ./dev sources this file.
# shellcheck disable=SC2154

cargo_deny_version=0.19.0
actionlint_version=1.7.12

need_lint_tools() {
  need_programs shellcheck; need_node
  need_python
  cargo fmt --version >/dev/null 2>&1 && cargo clippy --version >/dev/null 2>&1 && return 0
  if have rustup && downloads_allowed; then
    step "adding rustfmt and clippy to the Rust toolchain"
    bounded "$packages_timeout" rustup component add rustfmt clippy || die "rustup could not add them; see above"
  elif has_package rustc-web; then
    install_packages rustfmt-web rust-web-clippy
  else
    die "rustfmt and clippy are missing; run: rustup component add rustfmt clippy"
  fi
}

run_actionlint() {
  local program
  if ! program=$(prebuilt_tool actionlint "$actionlint_version"); then
    if ! have go; then
      ! in_ci || die "actionlint is missing; install it, or micromamba, or Go"
      note "the workflows are not checked: that needs actionlint, or micromamba or Go to install it"
      return
    fi
    GOBIN="$tools/bin" go install "github.com/rhysd/actionlint/cmd/actionlint@v$actionlint_version"
    program="$tools/bin/actionlint"
  fi
  "$program" .github/workflows/*.yml
}

run_cargo_deny() {
  local program
  program=$(prebuilt_tool cargo-deny "$cargo_deny_version" || compiled_tool cargo-deny "$cargo_deny_version")
  "$program" --locked check licenses sources bans
}

lint_python() {
  local bin="$python_client_venv/bin"
  install_python_client "$python_client_venv"
  step "ruff and mypy"
  "$bin/ruff" check --quiet --no-cache .
  "$bin/ruff" format --quiet --no-cache --diff clients examples scripts tests/clients
  "$bin/mypy" --config-file clients/python/pyproject.toml --cache-dir "$python_client_venv/mypy" \
    --exclude examples/json-merge clients/python/{src,build_backend.py} examples scripts tests/clients tests/cluster/python/relay.py
}

# The runtime of plugins in Python is checked against the bindings that componentize-py generates.
lint_python_plugins() {
  local bin="$python_client_venv/bin" bindings="$python_client_venv/bindings" contract options=()
  local sources=(guest-sdk/python host/cli/templates/python examples/json-merge tests/cluster/tests/languages/sources)
  bounded "$packages_timeout" "$bin/pip" install --quiet --disable-pip-version-check --requirement guest-sdk/python/requirements.txt
  for contract in common author parameters resolver datatype inspector; do options+=(--wit-path "proto/plugin/$contract.wit"); done
  rm -rf "$bindings"
  "$bin/componentize-py" "${options[@]}" \
    --world=my-key-store:{author/author,parameters/parameterized,resolver/value-resolver,datatype/datatype,inspector/inspector} bindings "$bindings"
  "$bin/ruff" format --quiet --no-cache --diff "${sources[@]}"
  MYPYPATH="$bindings" "$bin/mypy" --strict --follow-imports silent --cache-dir "$python_client_venv/mypy-plugins" "${sources[@]}"
}

# Templates and examples have no go.mod. Named as files, they are compiled against the SDK's module.
lint_go() (
  local root=$PWD templates=$PWD/host/cli/templates/go unformatted
  find_go || return 0
  step "gofmt and go vet"
  unformatted=$(gofmt -l guest-sdk/go "$templates" examples/json-merge tests/cluster/tests)
  [ -z "$unformatted" ] || die "run gofmt -w on: $unformatted"
  cd guest-sdk/go || return
  # With the target and the flag of `mks plugin build`, the tests reuse the compiled standard library.
  export GOOS=wasip1 GOARCH=wasm GOFLAGS=-trimpath
  go vet ./...
  # The probe of the tests extends the template, and the files of a package must share a folder.
  mkdir -p "$tools/go-vet"
  cp "$templates"/datatype/*.go "$root/tests/cluster/tests/languages/sources/probe.go" "$tools/go-vet"
  go vet "$tools"/go-vet/*.go
  go vet "$templates"/value-resolver/*.go
  go vet "$templates"/inspector/*.go
  go vet "$root/examples/json-merge/plugin.go"
)

cmd_lint() {
  local begin=$SECONDS
  open_report
  need_toolchain; need_lint_tools; want_rocksdb
  step "rustfmt"
  cargo fmt --all --check
  rustfmt --edition 2024 --check examples/cart/resolver.rs examples/json-merge/lib.rs
  rustfmt --edition 2024 --check examples/yjs/src/lib.rs tests/cluster/tests/languages/sources/automerge/lib.rs
  step "shellcheck"
  shellcheck -x dev .ci/run .github/as-root scripts/*.sh tests/fuzz/run tests/lint/run tests/cluster/shell/* deploy/{package,notices,checksums,check-archive,commands.sh} deploy/debian/p* \
    deploy/kubernetes/{kube-local,commands.sh} examples/json-merge/measure.sh host/wasm/toolchain/src/wrapper.sh
  step "actionlint"
  run_actionlint
  cmd_docs
  step "JavaScript and TypeScript"
  tests/lint/run
  install_typescript_client
  lint_python
  lint_python_plugins
  lint_go
  step "cargo deny"
  run_cargo_deny
  step "cargo package"
  package_crates --no-verify --quiet
  has_rocksdb || note "the code for RocksDB is not checked: that needs micromamba or ROCKSDB_LIB_DIR"
  step "clippy"
  bounded "$build_timeout" cargo clippy --locked --workspace --all-targets "${rocksdb_flags[@]}" -- -D warnings
  step "cargo doc"
  RUSTDOCFLAGS="-D warnings" bounded "$build_timeout" cargo doc --locked --keep-going --workspace --lib --no-deps "${rocksdb_flags[@]}"
  record_time lint "$begin"
}
