//! Compiles `proto/` for the crate: messages, service stubs, and the descriptors for gRPC reflection.
//!
//! A library parses the files, so `protoc` need not be installed.

use std::path::{Path, PathBuf};
use std::{env, error, fs};

use prost_build::Config;
use prost_types::{FileDescriptorProto, FileDescriptorSet};

/// The directory that imports are relative to.
const ROOT: &str = "embedded/proto";

/// Messages that nodes also send each other. The crate defines their types itself, with the same tags.
const SHARED: [&str; 27] = [
    "MessageEffects",
    "PairEffect",
    "NodeReport",
    "HealthCheck",
    "Behind",
    "DiskUse",
    "ReplicaLog",
    "LeaseInfo",
    "LeasePage",
    "OutboxStatus",
    "OutboxObstacle",
    "UnattendedCrashes",
    "OutboxEntry",
    "OutboxPage",
    "OutboxSweep",
    "OutboxChange",
    "VersionStatus",
    "KeptStateStatus",
    "GuardStatus",
    "AlarmStatus",
    "HistoryEntry",
    "LostKeys",
    "LostKey",
    "ExternalEffects",
    "OutboxEffects",
    "RollbackPreview",
    "ClusterUpgrade",
];

/// Messages that the module `access` stores as they are sent, with its names for them.
const OF_ACCESS: [(&str, &str); 3] =
    [("Grant", "RoleGrant"), ("UserLimits", "UserLimits"), ("Right", "Right")];

/// etcd's messages whose types the key-value machine defines itself, with the same tags.
const OF_THE_MACHINE: [&str; 16] = [
    ".mvccpb.KeyValue",
    ".mvccpb.Event",
    ".etcdserverpb.ResponseHeader",
    ".etcdserverpb.RangeRequest",
    ".etcdserverpb.RangeResponse",
    ".etcdserverpb.PutRequest",
    ".etcdserverpb.PutResponse",
    ".etcdserverpb.DeleteRangeRequest",
    ".etcdserverpb.DeleteRangeResponse",
    ".etcdserverpb.RequestOp",
    ".etcdserverpb.ResponseOp",
    ".etcdserverpb.Compare",
    ".etcdserverpb.TxnRequest",
    ".etcdserverpb.TxnResponse",
    ".etcdserverpb.CompactionRequest",
    ".etcdserverpb.CompactionResponse",
];

/// etcd's services that the crate serves without decoding all of their messages, so it needs no generated
/// server for them.
const SERVED_RAW: [&str; 2] = ["KV", "Watch"];

type Done = Result<(), Box<dyn error::Error>>;

fn main() -> Done {
    println!("cargo:rerun-if-changed={ROOT}");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    statehouse(&out)?;
    if cfg!(feature = "server") { etcd(&out.join("etcd")) } else { Ok(()) }
}

/// Generates the code for Statehouse's own services.
fn statehouse(out: &Path) -> Done {
    let files = compile("statehouse", &out.join("descriptors.bin"))?;
    // Payloads are slices of the network buffer that they arrived in: they reach the log without a copy.
    let mut generator = tonic_prost_build::configure().bytes(".").btree_map(".statehouse.backup");
    for message in SHARED {
        let (wire, own) = (format!(".statehouse.v1.{message}"), format!("crate::messages::{message}"));
        generator = generator.extern_path(wire, own);
    }
    for (message, own) in OF_ACCESS {
        generator =
            generator.extern_path(format!(".statehouse.v1.{message}"), format!("crate::access::{own}"));
    }
    generator =
        generator.extern_path(".statehouse.access.v1.StrangerLimits", "crate::access::StrangerLimits");
    generator =
        generator.extern_path(".statehouse.access.v1.RequestRules", "crate::machine::outbox::RequestRules");
    let mut config = Config::new();
    // They have secrets.
    config.skip_debug([".statehouse.access.v1.Hook", ".statehouse.access.v1.OauthClient"]);
    generator.compile_fds_with_config(files, config)?;
    Ok(())
}

/// Generates the code for etcd's services: first everything except the raw services, then clients for those.
fn etcd(out: &Path) -> Done {
    for part in ["services", "clients"] {
        fs::create_dir_all(out.join(part))?;
    }
    let mut files = compile("etcd", &out.join("descriptors.bin"))?;
    let mut raw = files.clone();
    for file in &mut files.file {
        keep_services(file, |name| !SERVED_RAW.contains(&name));
    }
    let generator = |part: &str| {
        let generator = tonic_prost_build::configure().bytes(".").out_dir(out.join(part));
        OF_THE_MACHINE.iter().fold(generator, |generator, message| {
            let own = message.rsplit('.').next().unwrap_or_default();
            generator.extern_path(*message, format!("crate::kv::messages::{own}"))
        })
    };
    generator("services").compile_fds(files)?;
    raw.file.retain(|file| file.package() == "etcdserverpb");
    for file in &mut raw.file {
        keep_services(file, |name| SERVED_RAW.contains(&name));
    }
    let clients = generator("clients").build_server(false);
    clients.extern_path(".etcdserverpb", "crate::proto::etcd::etcdserverpb").compile_fds(raw)?;
    Ok(())
}

fn keep_services(file: &mut FileDescriptorProto, keep: impl Fn(&str) -> bool) {
    file.service.retain(|service| keep(service.name()));
    // It refers to services by their positions, which have changed.
    file.source_code_info = None;
}

/// Parses all files below a directory of the root, and writes their descriptors to `descriptors`.
fn compile(folder: &str, descriptors: &Path) -> Result<FileDescriptorSet, Box<dyn error::Error>> {
    let mut files = Vec::new();
    find(&Path::new(ROOT).join(folder), &mut files)?;
    files.sort();
    let mut compiler = protox::Compiler::new([ROOT])?;
    compiler.include_source_info(true).include_imports(true).open_files(files)?;
    if let Some(parent) = descriptors.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::write(descriptors, compiler.encode_file_descriptor_set())?;
    Ok(compiler.file_descriptor_set())
}

fn find(folder: &Path, files: &mut Vec<PathBuf>) -> Done {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            find(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path.strip_prefix(ROOT)?.to_owned());
        }
    }
    Ok(())
}
