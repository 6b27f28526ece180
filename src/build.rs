//! Lets programs find a prebuilt RocksDB library (see `.ci/rocksdb`) without `LD_LIBRARY_PATH`.
//!
//! The linker's arguments apply only to one package, so `disk` and `server` link to this file for their
//! tests.

use std::env;

fn main() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo:rerun-if-env-changed=ROCKSDB_COMPILE");
    let is_compiled = env::var("ROCKSDB_COMPILE").is_ok_and(|value| value == "1" || value == "true");
    if !is_compiled && let Ok(folder) = env::var("ROCKSDB_LIB_DIR") {
        println!("cargo:rustc-link-arg=-Wl,-rpath,{folder}");
    }
}
