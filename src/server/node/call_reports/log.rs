//! Merges the log records of a machine's replicas.
//!
//! Every replica has the records of inputs, which their index identifies. Those of a query are only where it
//! ran, and are numbered there.
//!
//! Promises: a client that passes on its position gets no record twice, and a gap for those that it misses.

use super::ReplicaAnswer;
use crate::catalog::MachineRecord;
use crate::messages::calls::LogRecord;
use crate::node::replica::calls::GAP;
use crate::node::rpc::{CallLogPart, CallLogPosition, QueryPosition};

fn gap(text: String) -> LogRecord {
    LogRecord { level: GAP.into(), text, ..LogRecord::default() }
}

fn restart_gap(node: &str) -> LogRecord {
    gap(format!("{node} has restarted: the last lines of its queries may be lost"))
}

/// Reports a restart to a reader that has had no record of this node's queries. Until the first record, the
/// id of the node's start stands in for that of the buffer.
pub(super) fn mark_start(part: &mut CallLogPart, former: QueryPosition, start_id: u64, node: &str) {
    if former.records == 0 && former.buffer != 0 && former.buffer != start_id {
        part.queries.insert(0, restart_gap(node));
    }
    if part.queries_end.records == 0 {
        part.queries_end.buffer = start_id;
    }
}

/// Whether the position belongs to another machine that has had this name.
pub(super) fn is_of_another(position: &CallLogPosition, machine: &MachineRecord) -> bool {
    position.group != 0 && (position.group, position.created_ms) != (machine.group, machine.created_ms)
}

/// Makes the position one of this machine. Returns a gap if it has to start over.
pub(super) fn begin(position: &mut CallLogPosition, machine: &MachineRecord) -> Option<LogRecord> {
    let former = is_of_another(position, machine).then(|| std::mem::take(position));
    (position.group, position.created_ms) = (machine.group, machine.created_ms);
    former.map(|_| gap("another machine has this name now; its log follows".into()))
}

/// Returns the gaps and then the records after a position, and advances it.
pub(super) fn merge(position: &mut CallLogPosition, replicas: Vec<ReplicaAnswer>) -> Vec<LogRecord> {
    let (mut records, mut parts, mut ends) = (Vec::new(), Vec::new(), Vec::new());
    let has_moved = |at: &QueryPosition| replicas.iter().all(|replica| replica.node.0 != at.node);
    if position.queries.iter().any(|at| at.buffer != 0 && has_moved(at)) {
        records.push(gap("a replica has moved: the last lines of its queries may be lost".into()));
    }
    for ReplicaAnswer { node, name, answer } in replicas {
        let former = position.at_node(node.0);
        let Some(mut part) = answer.map(|answer| answer.log) else {
            let text = format!("the replica on {name} does not answer: the lines of its queries are missing");
            records.extend((!former.is_missing).then(|| gap(text)));
            ends.push(QueryPosition { is_missing: true, ..former });
            continue;
        };
        if former.records != 0 && former.buffer != part.queries_end.buffer {
            records.push(restart_gap(&name));
        }
        if let dropped @ 1.. = part.queries_dropped {
            records
                .push(gap(format!("lines of queries on {name} are lost: its full buffer dropped {dropped}")));
        }
        records.append(&mut part.queries);
        ends.push(QueryPosition { node: node.0, ..part.queries_end });
        parts.push(part);
    }
    position.queries = ends;
    records.extend(inputs(&mut position.index, parts));
    // A query comes after the inputs that it has seen. Only queries name a node.
    records.sort_by_key(|record| (record.index, !record.node.is_empty(), record.time_ms));
    records
}

/// Takes each batch after `index` from one replica, beginning with the replica that reaches back furthest.
fn inputs(index: &mut u64, mut parts: Vec<CallLogPart>) -> Vec<LogRecord> {
    let lost_to = |part: &CallLogPart| part.skipped_to.max(part.dropped_to).min(part.applied);
    parts.sort_by_key(lost_to);
    let mut records = Vec::new();
    for part in parts {
        let (first, last) = (index.saturating_add(1), lost_to(&part));
        if first <= last {
            records.push(gap(match part.dropped_to > part.skipped_to {
                true => format!("lines from index {first} to {last} are lost: the buffer was full"),
                false => {
                    format!("any lines from index {first} to {last} are lost: replicas restarted or moved")
                }
            }));
        }
        records.extend(part.inputs.into_iter().filter(|record| record.index >= first));
        *index = part.applied.max(*index);
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::node::rpc::CallsAnswer;

    /// A replica with a line at each index after `skipped_to`.
    fn part(skipped_to: u64, applied: u64) -> CallLogPart {
        let line = |index: u64| LogRecord { index, text: index.to_string(), ..LogRecord::default() };
        let inputs = (skipped_to + 1..=applied).map(line).collect();
        CallLogPart { inputs, applied, skipped_to, ..CallLogPart::default() }
    }

    fn read(position: &mut CallLogPosition, parts: [Option<CallLogPart>; 2]) -> String {
        let replicas = (1..).zip(parts).map(|(node, log)| {
            let answer = log.map(|log| CallsAnswer { log, ..CallsAnswer::default() });
            ReplicaAnswer { node: NodeId(node), name: format!("n{node}"), answer }
        });
        Vec::from_iter(merge(position, replicas.collect()).into_iter().map(|record| record.text)).join(", ")
    }

    #[test]
    fn each_batch_comes_once_from_any_replica_that_has_it() {
        let position = &mut CallLogPosition::default();
        assert_eq!(read(position, [part(2, 5), part(0, 3)].map(Some)), "1, 2, 3, 4, 5");
        assert_eq!(read(position, [part(1, 2), part(0, 4)].map(Some)), "", "both are replaying");
        let lost = "any lines from index 7 to 8 are lost: replicas restarted or moved, 6, 9";
        assert_eq!(read(position, [part(8, 9), part(0, 6)].map(Some)), lost);
    }

    #[test]
    fn the_absence_and_the_restart_of_a_replica_are_each_reported_once() {
        let position = &mut CallLogPosition::default();
        let mut read = |buffer: Option<u64>| {
            let queries_end = buffer.map(|buffer| QueryPosition {
                buffer,
                records: buffer.min(1),
                ..QueryPosition::default()
            });
            let second = queries_end.map(|queries_end| CallLogPart { queries_end, ..part(0, 0) });
            read(position, [Some(part(0, 0)), second]).split(':').next().unwrap().to_owned()
        };
        let texts = [Some(7), None, None, Some(7), Some(0), Some(8)].map(&mut read);
        assert_eq!(texts, ["", "the replica on n2 does not answer", "", "", "n2 has restarted", ""]);
    }
}
