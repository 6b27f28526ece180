//! The metrics of live queries.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub struct LiveMetrics {
    pub subscriptions: Gauge,
    pub encodings: Counter,
    pub encoded_bytes: Gauge,
    pub runs: Counter,
    pub time_checks: Counter,
    pub answers: Counter,
}

impl LiveMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("live_subscriptions", "Open live queries on this node", self.subscriptions.clone());
        let help = "Encodings of large live answers and their patches, each for all its subscribers";
        registry.register("live_encodings", help, self.encodings.clone());
        let help = "Memory of the live answers that are kept for patches, with their encodings";
        registry.register("live_encoded_bytes", help, self.encoded_bytes.clone());
        registry.register(
            "live_runs",
            "Runs of live queries, each for all its subscribers",
            self.runs.clone(),
        );
        let help = "Runs that checked whether a live answer depends on the time";
        registry.register("live_time_checks", help, self.time_checks.clone());
        registry.register("live_answers", "Answers sent to subscribers", self.answers.clone());
    }
}
