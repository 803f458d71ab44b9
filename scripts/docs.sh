#!/usr/bin/env bash
# `./dev docs`: the manual as a book with a search. ./dev sources this file.
# shellcheck disable=SC2154

mdbook_version=0.5.2

cmd_docs() {
  local program book="$CARGO_TARGET_DIR/book"
  [ $# -eq 0 ] || die "usage: ./dev docs"
  need_programs python3
  if ! program=$(prebuilt_tool mdbook "$mdbook_version"); then
    need_basics; need_rust
    program=$(compiled_tool mdbook "$mdbook_version")
  fi
  step "building the manual"
  MDBOOK_LOG=warn python3 scripts/book.py "$program" "$book" || die "the manual has errors; see above"
  note "open file://$book/index.html"
}
