//! Generates the protocol's Rust code from its `.proto` files.
//!
//! ```text
//!   cargo run --bin quipu-codegen --features quipu-codegen/generate              write the files
//!   cargo run --bin quipu-codegen --features quipu-codegen/generate -- --check   compare them; exit status 1 if one differs
//! ```
//!
//! The output is committed under `src/generated` of quipu-protocol and quipu-formats: a build of Quipu, or of a
//! program that uses its SDK, then needs neither `protoc` nor a code generator.
#![forbid(unsafe_code)]
#![allow(clippy::print_stderr, reason = "a command line program")]

mod services;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use prost::Message as _;
use prost_build::Config;
use prost_types::FileDescriptorSet;

use self::services::Services;

const API: [&str; 21] = [
    "quipu/v1/log_config.proto",
    "quipu/v1/error.proto",
    "quipu/v1/archive.proto",
    "quipu/v1/users.proto",
    "quipu/v1/access.proto",
    "quipu/v1/cursors.proto",
    "quipu/v1/resync.proto",
    "quipu/v1/checkpoints.proto",
    "quipu/v1/writer_sessions.proto",
    "quipu/v1/records.proto",
    "quipu/v1/cluster.proto",
    "quipu/v1/operator.proto",
    "quipu/v1/placement.proto",
    "quipu/v1/reader_groups.proto",
    "quipu/v1/topics.proto",
    "quipu/v1/consumer_groups.proto",
    "quipu/v1/backups.proto",
    "quipu/v1/tiers.proto",
    "quipu/v1/inspection.proto",
    "quipu/v1/transactions.proto",
    "quipu/v1/queues.proto",
];
const FORMATS: [&str; 2] = ["quipu/peer/v1/peer.proto", "quipu/stored/v1/stored.proto"];

/// Content of each generated file, by name.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn main() -> anyhow::Result<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let check = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => false,
        ["--check"] => true,
        _ => bail!("unknown arguments {arguments:?}: expected none, or --check"),
    };
    let protocol = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("no parent directory")?;
    let formats = protocol.join("../../storage/formats");
    let includes = [protocol.join("proto"), formats.join("proto")];
    let api = generate(protox::compile(API, &includes)?, "quipu.v1", api_config())?;
    let between_nodes = generate(protox::compile(FORMATS, &includes)?, "quipu.peer.v1", formats_config())?;
    let is_equal = update(protocol, &api, check)? & update(&formats, &between_nodes, check)?;
    Ok(if is_equal { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Writes the generated files of the crate in `directory`, or only compares them. Returns false if one differs.
fn update(directory: &Path, generated: &Files, check: bool) -> anyhow::Result<bool> {
    let committed = directory.join("src/generated");
    if !check {
        let _ = fs::remove_dir_all(&committed);
        fs::create_dir_all(&committed)?;
        for (name, content) in generated {
            fs::write(committed.join(name), content)?;
        }
        return Ok(true);
    }
    let on_disk = read(&committed)?;
    let names = generated.keys().chain(on_disk.keys());
    let different: Vec<&PathBuf> = names.filter(|name| generated.get(*name) != on_disk.get(*name)).collect();
    if different.is_empty() {
        return Ok(true);
    }
    eprintln!("{} differs from the .proto files: {different:?}", committed.display());
    eprintln!("run: cargo run --bin quipu-codegen --features quipu-codegen/generate");
    Ok(false)
}

/// Generates the code of `files`, and the descriptors of `package`. A node serves those of the API by reflection.
fn generate(files: FileDescriptorSet, package: &str, mut config: Config) -> anyhow::Result<Files> {
    let directory = tempfile::tempdir()?;
    let set = FileDescriptorSet { file: files.file.iter().filter(|file| file.package() == package).cloned().collect() };
    fs::write(directory.path().join(format!("{package}.descriptors")), set.encode_to_vec())?;
    // Payloads are slices of the received message, not copies.
    config.out_dir(directory.path()).bytes(["."]).compile_fds(files)?;
    let mut generated = read(directory.path())?;
    // The clients and servers of the API are generated for every package that imports it.
    generated.retain(|name, _| package == "quipu.v1" || name != Path::new("quipu.v1.rs"));
    Ok(generated)
}

fn formats_config() -> Config {
    let mut config = Config::new();
    config
        .service_generator(Box::new(Services { grpc: "::quipu_protocol::grpc" }))
        .extern_path(".quipu.v1", "::quipu_protocol::v1")
        .message_attribute(".quipu.stored.v1.TopicPartition", "#[derive(PartialOrd, Ord)]");
    config
}

fn api_config() -> Config {
    let mut config = Config::new();
    config
        .service_generator(Box::new(Services { grpc: "crate::grpc" }))
        // Written without a copy of its batches.
        .extern_path(".quipu.v1.ReadResponse", "crate::read_response::ReadResponse")
        // Derived from the table of settings.
        .extern_path(".quipu.v1.LogConfig", "crate::LogConfig")
        .extern_path(".quipu.v1.LogAlteration", "crate::LogAlteration")
        .extern_path(".quipu.v1.CleanupPolicy", "crate::CleanupPolicy")
        .extern_path(".quipu.v1.Writers", "crate::Writers")
        // The largest kind by far: it would determine the size of every error.
        .boxed(".quipu.v1.Error.kind.log_exists")
        // Part of types of the SDK.
        .message_attribute(".quipu.v1.GroupProblems", "#[derive(Eq)]")
        .message_attribute(".quipu.v1.ArchiveStatus", "#[derive(Eq)]")
        .message_attribute(".quipu.v1.TransactionalProducer", "#[derive(PartialOrd, Ord)]")
        // Secrets and their verifiers must not reach a log.
        .skip_debug([".quipu.v1.ScramKeys", ".quipu.v1.RedeemJoinTokenRequest"]);
    config
}

fn read(directory: &Path) -> anyhow::Result<Files> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    entries
        .map(|entry| {
            let entry = entry?;
            Ok((PathBuf::from(entry.file_name()), fs::read(entry.path())?))
        })
        .collect()
}
