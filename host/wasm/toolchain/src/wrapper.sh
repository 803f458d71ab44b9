#!/bin/sh
# Runs rustc for a plugin, and adds our flags to the author's. Cargo takes flags from only one source, so there ours
# would replace theirs. It would also compile the standard library again for each project's path.

# Cargo can't see what this script changes. So the standard library gets the same flags, whichever plugin needs it first.
is_ours=$MKS_PLUGIN_IS_BUILT_IN
case " $* " in *force-unstable-if-unmarked*) is_ours=yes ;; esac
# These flags tell a C compiler to link with mold or lld.
case " $* " in *=-fuse-ld=* | *=--ld-path=* | *link-arg=-B/*) links_for_host=yes ;; *) links_for_host=$is_ours ;; esac

# Whether the flag $1 is meant for the host. A profile for single packages and a linker for all targets can't be
# overridden in cargo, so our crates lose their flags here.
is_for_host() {
  case $1 in
    -Copt-level=* | -Ccodegen-units=* | -Cdebug* | -Csplit-debuginfo=* | -Coverflow-checks* | -Cstrip=* | \
      "-Clinker=$RUSTC_LINKER") [ -n "$is_ours" ] ;;
    -Clinker=*lld* | -Clinker=*wasm-ld*) false ;;
    -Clinker=* | -Clink-arg*=-fuse-ld=* | -Clink-arg*=--ld-path=* | -Clink-arg*=-B/* | -Clink-arg*=-Wl,*) [ -n "$links_for_host" ] ;;
    *) false ;;
  esac
}

case " $* " in *" --target wasm32-"*)
  option=''
  for argument; do
    shift
    if [ "$argument" = -C ]; then option=-C && continue; fi
    is_for_host "$option$argument" || set -- "$@" "$option$argument"
    option=''
  done
  if [ -n "$is_ours" ]; then
    # This library of json-schema is large, and every node compiles the plugin.
    if [ "$CARGO_CRATE_NAME" = regress ]; then level=s; else level=3; fi
    set -- "$@" "-Copt-level=$level" -Ccodegen-units=1 -Cstrip=symbols
  fi
  # SIMD gives the same results on all machines, and cuts the time for encryption by a quarter.
  set -- "$@" -Ctarget-feature=+simd128 ${MKS_PLUGIN_CRATES:+"--remap-path-prefix=$MKS_PLUGIN_CRATES=/cargo"}
  [ -z "$MKS_PLUGIN_LIBC" ] || set -- "$@" "-Lnative=$MKS_PLUGIN_LIBC"
esac
# Local paths would end up in panic messages, and change the plugin's hash.
exec "$@" "--remap-path-prefix=$MKS_PLUGIN_DIRECTORY=/mks"
