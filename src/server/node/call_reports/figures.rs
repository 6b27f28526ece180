//! Merges the figures of a machine's replicas, so that each call counts once.
//!
//! Every replica runs every input, so those come from the replica that has counted most. Queries are added.

use std::collections::BTreeMap;

use super::ReplicaAnswer;
use crate::messages::calls::{FunctionFigures, GetFiguresResponse};
use crate::node::metrics::functions::{BUCKETS, bucket_bound_ns};
use crate::node::rpc::FunctionCounts;

pub(super) fn merge(replicas: Vec<ReplicaAnswer>) -> GetFiguresResponse {
    let answers = || replicas.iter().filter_map(|replica| replica.answer.as_ref());
    let inputs = answers().map(|answer| &answer.inputs);
    let inputs = inputs.max_by_key(|inputs| inputs.iter().map(FunctionCounts::calls).sum::<u64>());
    let mut functions: BTreeMap<_, Vec<&FunctionCounts>> = BTreeMap::new();
    for counts in inputs.into_iter().chain(answers().map(|answer| &answer.queries)).flatten() {
        functions
            .entry((counts.function.is_empty(), &counts.function, &counts.kind))
            .or_default()
            .push(counts);
    }
    let missing = replicas.iter().filter(|replica| replica.answer.is_none());
    GetFiguresResponse {
        since_ms: functions.values().flatten().map(|counts| counts.since_ms).min().unwrap_or_default(),
        functions: functions.values().map(|parts| total(parts)).collect(),
        missing_nodes: missing.map(|replica| replica.name.clone()).collect(),
        core_share: answers().filter_map(|answer| answer.core_share).reduce(f64::max),
    }
}

/// Adds the counts of one function, of which there is at least one.
fn total(parts: &[&FunctionCounts]) -> FunctionFigures {
    let sum = |value: &dyn Fn(&FunctionCounts) -> u64| parts.iter().copied().map(value).sum::<u64>();
    let calls = sum(&FunctionCounts::calls);
    let slower = |bucket: usize| sum(&|counts| counts.buckets.iter().skip(bucket + 1).sum());
    let bucket = (0..BUCKETS).find(|bucket| slower(*bucket) <= calls / 100).unwrap_or(BUCKETS - 1);
    let time_ns = sum(&|counts| counts.time_ns);
    FunctionFigures {
        function: parts[0].function.clone(),
        kind: parts[0].kind.clone(),
        calls,
        refusals: sum(&|counts| counts.refusals),
        crashes: sum(&|counts| counts.crashes),
        fuel: sum(&|counts| counts.fuel),
        time_ns,
        // The last bucket has no end. But the slowest hundredth together took at most the whole time.
        p99_ns: if bucket == BUCKETS - 1 { time_ns / (calls / 100 + 1) } else { bucket_bound_ns(bucket) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::node::rpc::CallsAnswer;

    #[test]
    fn a_call_beyond_the_last_bucket_is_within_the_99th_percentile() {
        let (buckets, time_ns) = ([vec![0; BUCKETS - 1], vec![1]].concat(), 111_700_000_000);
        assert_eq!(total(&[&FunctionCounts { buckets, time_ns, ..Default::default() }]).p99_ns, time_ns);
    }

    #[test]
    fn inputs_count_once_and_queries_are_added() {
        let counts = |function: &str, buckets: &[u64]| {
            vec![FunctionCounts { function: function.into(), buckets: buckets.into(), ..Default::default() }]
        };
        let replica = |inputs: &[u64], queries: &[u64]| {
            let (inputs, queries) = (counts("bid", inputs), counts("list", queries));
            let answer = Some(CallsAnswer { inputs, queries, ..CallsAnswer::default() });
            ReplicaAnswer { node: NodeId(1), name: String::new(), answer }
        };
        let merged = merge(vec![replica(&[6, 0, 1], &[98]), replica(&[2], &[0, 1, 0, 1])]);
        let found = Vec::from_iter(merged.functions.iter().map(|it| (&*it.function, it.calls, it.p99_ns)));
        assert_eq!(found, [("bid", 7, 16_000), ("list", 100, 8_000)]);
    }
}
