//! The operator's edits of a table, and the comparison of its index and count with a scan.

use serde_json::{Value, json};

use super::{MACHINES, System, outages};

/// Sets one of a few items in a machine's books, while its customer changes others.
pub fn edit_row(system: &mut System) {
    let machine = system.random.pick(&MACHINES);
    let item = format!("correction-{}", system.random.below(3));
    outages::perhaps(system);
    system.customers.rush(4);
    system.expected.add(machine, &item, 1);
    let amount = system.expected.get(machine, &item);
    system.operator.change(&format!("table put {machine} books {item} amount={amount}"));
}

impl System {
    /// Checks the items that a machine at rest has read through its index, and its count, against an export.
    pub fn compare_with_scan(&mut self, machine: &str, indexed: &[Value]) {
        let export = self.operator.run_unless(&format!("table export {machine} books"), &[]);
        let mut scanned = Vec::from_iter(export.text().lines().map(|line| {
            let row: Value = serde_json::from_str(line).expect("a line of JSON");
            json!([row["key"], row["value"]["amount"]])
        }));
        // The sort is stable, so equal amounts stay in the order of their keys.
        scanned.sort_by_key(|row| row[1].as_i64());
        assert_eq!(indexed, scanned.as_slice(), "the index of {machine} differs from a scan");
        let count = self.operator.run(&format!("call {machine} count"));
        assert_eq!(count["ok"], scanned.len(), "the count of {machine} differs from a scan");
    }
}
