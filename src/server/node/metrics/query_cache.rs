//! The metrics of the cache of queries.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub struct QueryCacheMetrics {
    pub hits: Counter,
    pub recordings: Counter,
    pub bytes: Gauge,
}

impl QueryCacheMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "query_cache_hits",
            "Queries that got the answer of an earlier run",
            self.hits.clone(),
        );
        let help = "Runs of repeated queries that were recorded for reuse";
        registry.register("query_cache_recordings", help, self.recordings.clone());
        registry.register(
            "query_cache_bytes",
            "Memory of the answers that are kept for reuse",
            self.bytes.clone(),
        );
    }
}
