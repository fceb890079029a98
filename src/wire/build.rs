//! Compiles `proto/` with protox (no system `protoc`), and keeps the descriptors for gRPC reflection.

use std::{env, error::Error, fs, path::PathBuf};

use prost::Message;

/// A link to the top folder `proto`, so that `cargo package` takes the files along.
const PROTO: &str = "proto";

#[expect(clippy::disallowed_methods, reason = "this is how cargo talks to a build script")]
fn main() -> Result<(), Box<dyn Error>> {
    let files = [
        "watertable/v1/backups.proto",
        "watertable/v1/cluster.proto",
        "watertable/v1/consumers.proto",
        "watertable/v1/items.proto",
        "watertable/v1/keys.proto",
        "watertable/v1/statements.proto",
        "watertable/v1/streams.proto",
        "watertable/v1/tables.proto",
        "watertable/v1/transactions.proto",
        "watertable/v1/triggers.proto",
        "peer/v1/peer.proto",
    ];
    files.iter().for_each(|file| println!("cargo:rerun-if-changed={PROTO}/{file}"));
    let descriptors = protox::compile(files, [PROTO])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("watertable.bin"), descriptors.encode_to_vec())?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    tonic_prost_build::configure()
        .codec_path("crate::rpc::Codec")
        .bytes(".")
        .btree_map(".")
        // An item stays in its stored encoding from disk to socket: see `rpc::item`.
        .extern_path(".watertable.v1.Item", "crate::rpc::item::Item")
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}
