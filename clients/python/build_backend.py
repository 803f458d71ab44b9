"""The build backend of maturin, which names a missing Rust instead of downloading one."""

import os
import shutil

from maturin import (  # type: ignore[import-untyped]
    build_editable,
    build_sdist,
    build_wheel,
    prepare_metadata_for_build_wheel,
)

__all__ = ["build_editable", "build_sdist", "build_wheel", "prepare_metadata_for_build_wheel"]

if shutil.which(os.environ.get("CARGO", "cargo")) is None:
    raise SystemExit(
        "mks-client is built from its sources here, which needs Rust and a C compiler, but `cargo` was not found.\n"
        "Install Rust from https://rustup.rs and try again, or install a wheel of a release, which needs neither."
    )
