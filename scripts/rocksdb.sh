#!/usr/bin/env bash
# Where a build gets RocksDB: a prebuilt library if there is one, or else its C++ sources. ./dev sources this file.

# The cargo flags that enable RocksDB. Empty until enable_rocksdb has run.
rocksdb_flags=()

# Prints the RocksDB version that librocksdb-sys bundles. The crate's bindings work only with that version.
rocksdb_version() { sed -n '/^name = "librocksdb-sys"/ { n; s/.*+\(.*\)"/\1/p }' Cargo.lock; }

# Exports ROCKSDB_LIB_DIR: the user's, or that of conda-forge's package. Fails if there is no library.
find_rocksdb_library() {
  local version library
  version=$(rocksdb_version)
  if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    unset ROCKSDB_LIB_DIR
    library=$(conda_package rocksdb "$version") || return 1
    ROCKSDB_LIB_DIR="$library/lib"
  fi
  library=$(readlink -e "$ROCKSDB_LIB_DIR/librocksdb.so") ||
    die "there is no librocksdb.so in ROCKSDB_LIB_DIR ($ROCKSDB_LIB_DIR); correct the variable, or unset it"
  [[ $library == *.so || $library. == *.so."${version%.*}".* ]] ||
    die "ROCKSDB_LIB_DIR has ${library##*/}, but the build needs RocksDB $version; correct the variable, or unset it"
  ROCKSDB_LIB_DIR=$(readlink -e "$ROCKSDB_LIB_DIR")
  export ROCKSDB_LIB_DIR
}

# Matches libclang.so or libclang-14.so.1, but not libclang-cpp.so, which is another library.
has_libclang() {
  [ -n "${LIBCLANG_PATH:-}" ] || compgen -G '/usr/lib/llvm-*/lib/libclang[.-][0-9s]*' >/dev/null ||
    ldconfig -p 2>/dev/null | grep -E 'libclang(-[0-9.]+)?\.so' >/dev/null
}

# Even a prebuilt RocksDB needs libclang to generate the bindings, and g++ for libstdc++.
enable_rocksdb() {
  local missing=()
  have c++ || missing+=(g++)
  has_libclang || missing+=(libclang-dev)
  [ ${#missing[@]} -eq 0 ] || install_packages "${missing[@]}"
  rocksdb_flags=(--features mks-cli/rocksdb)
}

rocksdb_from_source() {
  unset ROCKSDB_LIB_DIR
  enable_rocksdb
  note "RocksDB is compiled from its C++ sources, which takes long the first time"
}

need_rocksdb() { if find_rocksdb_library; then enable_rocksdb; else rocksdb_from_source; fi; }

can_link_rocksdb() { can_install || { have c++ && has_libclang; }; }

# Enables RocksDB if a prebuilt library exists and the tools to link it are available. CI always enables RocksDB.
want_rocksdb() {
  if in_ci; then need_rocksdb; elif can_link_rocksdb && find_rocksdb_library; then enable_rocksdb; fi
}

has_rocksdb() { [ ${#rocksdb_flags[@]} -gt 0 ]; }

rocksdb_advice() {
  can_link_rocksdb || printf 'It needs the packages g++ and libclang-dev. '
  echo "To include it, install micromamba, set ROCKSDB_LIB_DIR, or compile it with: ./dev test --rocksdb"
}
