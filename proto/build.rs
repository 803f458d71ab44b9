//! Generates Rust code from the `.proto` files in `mks/v1`. Does not need `protoc`.

use prost::Message;
use std::path::PathBuf;

/// The files that server reflection exposes to clients. The others are internal.
const PUBLIC: [&str; 4] = ["mks/v1/kv.proto", "mks/v1/admin.proto", "mks/v1/access.proto", "mks/v1/backup.proto"];
const PRIVATE: [&str; 2] = ["mks/v1/peer.proto", "mks/v1/forward.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let public = protox::compile(PUBLIC, ["."])?;
    std::fs::write(out.join("public.bin"), public.encode_to_vec())?;
    let mut paths = Vec::new();
    for service in public.file.iter().flat_map(|file| &file.service) {
        paths.extend(service.method.iter().map(|method| format!("/mks.v1.{}/{}", service.name(), method.name())));
    }
    std::fs::write(out.join("method_paths.rs"), format!("&{paths:?}"))?;

    // `Bytes` fields let keys and values share the receive buffer, without a copy.
    let services = tonic_prost_build::configure().bytes(".").codec_path("crate::codec::BoundedCodec");
    services.compile_fds(protox::compile(PUBLIC.into_iter().chain(PRIVATE), ["."])?)?;
    println!("cargo::rerun-if-changed=mks");
    Ok(())
}
