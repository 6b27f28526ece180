//! Links programs that use a prebuilt RocksDB (see `.ci/rocksdb`), so that they need no `LD_LIBRARY_PATH`.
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
        // The tests start the program thousands of times, and a position-independent one would adjust
        // 250,000 addresses each time.
        let is = |name, value| env::var(name).is_ok_and(|found| found == value);
        if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
            println!("cargo:rustc-link-arg=-no-pie");
        }
    }
}
