#!/usr/bin/env bash
# Finds or installs what builds and tests need: Debian packages, Rust, and packages of conda-forge. Only what is missing
# is installed, and a message names it first. ./dev sources this file.

packages_timeout=20m
# Programs that are unpacked or compiled for tests and linters.
tools="$CARGO_TARGET_DIR/tools"

as_root() {
  if [ "$(id -u)" = 0 ]; then
    "$@"
  elif ! have sudo; then
    die "this step needs root, and sudo is not installed; run as root: $*"
  elif [ -t 0 ]; then
    sudo "$@"
  else
    sudo -n "$@" || die "sudo needs a password, but there is no terminal; run this yourself: sudo $*"
  fi
}

can_install() { have apt-get && { [ "$(id -u)" = 0 ] || sudo -n true 2>/dev/null; }; }

# Runs apt-get as root, without prompts and with a time limit.
apt_get() { as_root timeout --foreground "$packages_timeout" env DEBIAN_FRONTEND=noninteractive apt-get -q "$@"; }

apt_refreshed=''
apt_refresh() {
  [ -z "$apt_refreshed" ] || return 0
  apt_get update || die "apt-get update failed; see above"
  apt_refreshed=yes
}

# Installs Debian packages. The caller has checked that they are missing.
install_packages() {
  have apt-get || die "this system has no apt-get; install these packages yourself (Debian names): $*"
  step "installing $*"
  apt_refresh
  apt_get install -y --no-install-recommends "$@" || die "apt-get could not install: $*"
}

has_package() { [ "$(dpkg-query -W -f='${db:Status-Status}' "$1" 2>/dev/null)" = installed ]; }

# Installs those of the given Debian packages that are missing.
need_packages() {
  local package missing=()
  for package; do has_package "$package" || missing+=("$package"); done
  [ ${#missing[@]} -eq 0 ] || install_packages "${missing[@]}"
}

# Installs a C compiler and basic tools. Crates such as mimalloc contain C sources.
need_basics() {
  local tool missing=()
  have cc || missing+=(gcc libc6-dev)
  for tool in pkg-config curl git; do have "$tool" || missing+=("$tool"); done
  [ -e /etc/ssl/certs/ca-certificates.crt ] || [ -n "${SSL_CERT_FILE:-}" ] || [ -e /etc/pki ] || missing+=(ca-certificates)
  [ ${#missing[@]} -eq 0 ] || install_packages "${missing[@]}"
}

downloads_allowed() { [ "${RUSTUP_AUTO_INSTALL:-1}" != 0 ]; }

# Prints the minimum Rust version from Cargo.toml.
rust_wanted() { sed -n 's/^rust-version *= *"\(.*\)"/\1/p' Cargo.toml | head -n 1; }

at_least() { [ "$(printf '%s\n%s\n' "$1" "$2" | sort -V | head -n 1)" = "$1" ]; }

need_rust() {
  # A shell that was opened before rustup was installed lacks cargo in its PATH.
  if ! have cargo && [ -x "$HOME/.cargo/bin/cargo" ]; then PATH="$HOME/.cargo/bin:$PATH"; fi
  local wanted found
  wanted=$(rust_wanted)
  have cargo || have rustup || install_rust "$wanted"
  if have rustup && ! cargo --version >/dev/null 2>&1; then
    downloads_allowed || die "rustup has no toolchain, and RUSTUP_AUTO_INSTALL=0 forbids to install one; run: rustup toolchain install stable"
    step "installing the stable Rust toolchain"
    bounded "$packages_timeout" rustup toolchain install stable --profile minimal || die "rustup could not install the toolchain; see above"
  fi
  found=$(rustc --version 2>/dev/null | cut -d' ' -f2) || true
  at_least "$wanted" "${found:-0}" || die "the build needs Rust $wanted or later, but found ${found:-none}; run: rustup update stable"
  forget_other_clone
}

# Installs the distribution's rustup, or else its compiler if that has at least the version $1. Otherwise asks the user
# to install Rust.
install_rust() {
  local wanted=$1 manual="Rust is missing. Install it from https://rustup.rs, then run this command again."
  have apt-get || die "$manual"
  apt_refresh
  if downloads_allowed && [ -n "$(apt_candidate rustup)" ]; then
    install_packages rustup
  elif at_least "$wanted" "$(apt_candidate rustc-web)"; then
    install_packages rustc-web cargo-web rust-web-src lld
  else
    die "$manual"
  fi
}

# Prints the version of the package $1 that apt would install, or nothing.
apt_candidate() { apt-cache policy "$1" 2>/dev/null | sed -n 's/^ *Candidate: *\([0-9][^+~-]*\).*/\1/p'; }

# Built-in plugins need one WebAssembly target, and new plugins another. Installs both with rustup if possible, or else
# Debian's compiler with its sources.
need_wasm() {
  local target targets=()
  for target in wasm32-unknown-unknown wasm32-wasip1; do
    [ -d "$(rustc --print sysroot)/lib/rustlib/$target" ] || targets+=("$target")
  done
  [ ${#targets[@]} -gt 0 ] || return 0
  if have rustup && downloads_allowed; then
    step "adding ${targets[*]} to the Rust toolchain"
    if bounded "$packages_timeout" rustup target add "${targets[@]}"; then return 0; fi
    note "rustup could not add it; trying Debian packages"
  fi
  # The node itself builds without WASI.
  [ "${targets[*]}" != wasm32-wasip1 ] || can_install || return 0
  need_packages rustc-web cargo-web rust-web-src lld wasi-libc
}

need_toolchain() { need_basics; need_rust; need_wasm; }

# Puts a Node.js that the TypeScript client supports on the PATH: the machine's own, or else conda-forge's.
need_node() {
  local wanted found prefix
  wanted=$(sed -n 's/.*"node": ">=\([0-9]*\)".*/\1/p' clients/typescript/package.json)
  found=$(node --version 2>/dev/null) || true
  if have npm && at_least "v$wanted" "${found:-v0}"; then return; fi
  prefix=$(conda_package nodejs 26.10.0) ||
    die "this step needs Node.js $wanted or later with npm, but found ${found:-none}; install it, or micromamba"
  PATH="$prefix/bin:$PATH"
}

need_python() {
  need_programs python3
  python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
}

# Installs the packages of those programs that are missing. Each argument is PROGRAM or PROGRAM:PACKAGE.
need_programs() {
  local program missing=()
  for program; do have "${program%:*}" || [ -x "/usr/sbin/${program%:*}" ] || missing+=("${program#*:}"); done
  [ ${#missing[@]} -eq 0 ] || install_packages "${missing[@]}"
}

need_package_tools() { need_programs strip:binutils dpkg-shlibdeps:dpkg-dev umoci skopeo; }

# Containers find each other by name only with netavark and aardvark-dns.
need_podman() {
  if have podman && have podman-compose; then return; fi
  install_packages podman podman-compose runc netavark aardvark-dns iptables uidmap
}

# Unpacks Debian packages of servers, and installs their libraries. Installing such a package would start its service.
unpack_servers() {
  local marker="$tools/unpacked $*"
  [ ! -e "$marker" ] && have apt-get || return 0
  step "unpacking $* into $tools"
  apt_refresh
  # shellcheck disable=SC2046
  apt_get install -y --no-install-recommends --no-upgrade \
    $(apt-cache depends "$@" | awk '$1 == "Depends:" && $2 ~ /^lib/ && $2 !~ /^libjs/ { print $2 }')
  mkdir -p "$tools"
  (cd "$tools" && apt-get -q download "$@" && for deb in *.deb; do dpkg -x "$deb" . && rm "$deb"; done &&
    touch "$marker") || die "apt-get could not download: $*"
}

# Installs conda-forge's package $1 in the version $2, and prints its directory. Fails without micromamba, which no
# script downloads.
conda_package() {
  local prefix="$tools/conda/$1-$2"
  if [ ! -e "$prefix/installed" ]; then
    have micromamba || return 1
    step "installing $1 $2 from conda-forge into $prefix"
    rm -rf "$prefix"
    bounded "$packages_timeout" micromamba create --yes --quiet --root-prefix "$tools/conda/cache" --prefix "$prefix" \
      --override-channels --channel conda-forge "$1==$2" >&2 || { note "micromamba could not install it"; return 1; }
    touch "$prefix/installed"
  fi
  echo "$prefix"
}

# Puts a Go that can build plugins on the PATH: the machine's own, else conda-forge's, else Debian's. Fails if there is none.
find_go() {
  local prefix wanted
  wanted=$(sed -n 's/^go //p' guest-sdk/go/go.mod)
  if have go && at_least "go$wanted" "$(go env GOVERSION)"; then return; fi
  if prefix=$(conda_package go-nocgo 1.26.3); then
    mkdir -p "$tools/usr/bin"
    ln -sf "$prefix/bin/go" "$prefix/bin/gofmt" "$tools/usr/bin"
    PATH="$tools/usr/bin:$PATH"
  elif can_install && apt_refresh && at_least "2:$wanted" "$(apt_candidate golang-go)"; then
    install_packages golang-go
  else
    ! in_ci || die "Go $wanted or later is missing; install it, or micromamba"
    note "code in Go is not checked: that needs Go $wanted or later, or micromamba to install it"
    return 1
  fi
}

# Prints the path of the tool $1. Tries PATH, then an earlier local build, then conda-forge's package in the version $2.
prebuilt_tool() {
  local prefix
  PATH="$PATH:$tools/bin" command -v "$1" || { prefix=$(conda_package "$1" "$2") && echo "$prefix/bin/$1"; }
}

# Compiles the tool $1 in the version $2 from crates.io, and prints its path. Further arguments go to cargo.
compiled_tool() {
  note "compiling $1, which takes some minutes"
  CARGO_TARGET_DIR="$tools/build" cargo install --locked --debug --root "$tools" "$1@$2" "${@:3}" >&2 && echo "$tools/bin/$1"
}
