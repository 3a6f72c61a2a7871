//! Compiles the protobuf files of this crate with `protox`, so that a build
//! needs no `protoc` on the machine.

use std::error::Error;
use std::path::PathBuf;

/// Folder that the import paths of the protobuf files start from.
const PROTO_ROOT: &str = "proto";

/// Files to compile, relative to [`PROTO_ROOT`].
const PROTO_FILES: [&str; 4] = [
    "raftmq/admin/v1/admin.proto",
    "raftmq/admin/v1/catalog.proto",
    "raftmq/admin/v1/import.proto",
    "raftmq/admin/v1/lanes.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={PROTO_ROOT}");
    let files = PROTO_FILES.map(|file| PathBuf::from(PROTO_ROOT).join(file));
    let descriptors = protox::compile(files, [PROTO_ROOT])?;
    // Ordered maps, so that equal messages have equal text.
    let code = tonic_prost_build::configure().btree_map(".");
    // It holds secrets.
    let code = code.skip_debug([".raftmq.admin.v1.User"]);
    code.compile_fds(descriptors)?;
    Ok(())
}
