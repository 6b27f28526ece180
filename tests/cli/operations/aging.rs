//! An idle node gives back memory and disk.

use super::*;
use crate::faults::value;
use crate::harness::damage::bytes_of_files;
use crate::harness::process::{memory_bytes, write_file};
use crate::harness::queries::filling;
use crate::text::{guest_text, stored};

/// Imports rows of about 8 kB each into `shop`. Returns the error if they are refused.
pub fn import_lots(node: &Node, keys: std::ops::Range<u64>) -> Result<(), String> {
    let line = |key| {
        format!("{key},{},s,c{key},1,2030-01-01T00:00:00Z,true,,,\n", hex::encode(&value(key as _)[..4_000]))
    };
    let csv = format!(
        "key,title,seller,code,price,ends,open,listed,token,tags\n{}",
        String::from_iter(keys.map(line))
    );
    let done = run_with(&mut node.command(["table", "import", "shop", "lots", "--update"]), csv.as_bytes());
    if done.code == 0 { Ok(()) } else { Err(done.stderr) }
}

pub fn delete_lots(node: &Node, keys: std::ops::Range<u64>) {
    run_with(node.command(["table", "delete", "shop", "lots"]).args(keys.map(|key| key.to_string())), b"")
        .ok();
}

#[test]
fn deleted_rows_give_their_disk_back_without_further_writes() {
    let root = directory();
    let config = write_file(root.path(), "node.toml", "[storage]\nflush_interval_ms = 2000\n");
    let node = start(root.path(), "a", &["--bootstrap", "--config", &config])
        .with_machine("shop", &component("lots"));
    let bytes = || bytes_of_files(&root.path().join("a/state"), "sst");
    import_lots(&node, 0..400).unwrap();
    WAIT.until("the rows are on the disk", || bytes() > 2 << 20);
    delete_lots(&node, 0..400);
    WAIT.until("their space is free", || bytes() < 1 << 20);
}

#[test]
fn idle_instances_and_former_modules_are_freed() {
    let node = Node::temporary(&[]);
    let process = node.process.0.id();
    let module = |byte: u8| {
        let query = filling(byte);
        write_file(node.directory(), &format!("{byte}.wasm"), stored(&guest_text("", "(call $ok)", &query)))
    };
    let machines = ["a", "b", "c", "d"];
    machines.iter().for_each(|name| _ = node.run(["machine", "create", name, "--module", &module(1)]).ok());
    let before = memory_bytes(process, "RssAnon");
    machines.iter().for_each(|name| _ = node.run(["query", name, ""]).ok());
    WAIT.until("the instances are freed", || memory_bytes(process, "RssAnon") < before + (100 << 20));

    (2..6).for_each(|byte| _ = node.run(["machine", "upgrade", "a", "--module", &module(byte)]).ok());
    WAIT.until("only the running modules are mapped", || {
        let maps = std::fs::read_to_string(format!("/proc/{process}/maps")).unwrap();
        std::collections::BTreeSet::from_iter(maps.split_whitespace().filter(|it| it.ends_with(".cwasm")))
            .len()
            == 2
    });
    node.run(["machine", "rollback", "a", "--yes"]).ok();
    node.run(["query", "a", ""]).ok();
}
