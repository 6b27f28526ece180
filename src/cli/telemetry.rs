//! Sets up the log and the export of spans.
//!
//! The spans of traced requests go to a collector if one is configured, else to the log.

use std::io::IsTerminal;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, fmt};

use super::{Global, log_filter};
use crate::trace::TARGET;

/// The `service.name` of every span.
const SERVICE: &str = "statehouse";

/// The export of spans. Sends the remaining ones when it is dropped.
#[must_use]
pub struct Export(Option<SdkTracerProvider>);

impl Drop for Export {
    fn drop(&mut self) {
        if let Some(provider) = &self.0
            && let Err(error) = provider.shutdown()
        {
            tracing::warn!(%error, "cannot send the last spans to the collector");
        }
    }
}

/// A collector for OTLP over gRPC, and the name of this node in the spans.
pub struct Collector<'a> {
    pub address: &'a str,
    pub node: &'a str,
}

/// Starts the log and the export of spans. `default` is the level of the log if the user gave none.
pub fn start(global: &Global, default: &str, collector: Option<Collector>) -> anyhow::Result<Export> {
    let filter = log_filter::parse(global.log.as_deref().unwrap_or_default(), default)?;
    let provider = collector.map(provider).transpose()?;
    // Lines that cannot be written are dropped. Otherwise the library would report the failure on standard
    // error, and panic if that is closed, even on the thread that applies a node's commands.
    let lines = fmt::layer().log_internal_errors(false).with_writer(std::io::stderr);
    // Without a collector, each span is logged when it ends.
    let spans = if provider.is_some() { FmtSpan::NONE } else { FmtSpan::CLOSE };
    let lines = lines.with_span_events(spans);
    let lines = match global.json {
        true => lines.json().boxed(),
        false => lines.with_ansi(std::io::stderr().is_terminal()).with_target(false).boxed(),
    };
    let export = provider.as_ref().map(|provider| {
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer(SERVICE));
        layer.with_filter(filter_fn(|metadata| metadata.target() == TARGET))
    });
    let log = tracing_subscriber::registry().with(lines.with_filter(filter)).with(export);
    log.try_init().map_err(|e| anyhow::anyhow!("cannot start the log: {e}"))?;
    Ok(Export(provider))
}

fn provider(collector: Collector) -> anyhow::Result<SdkTracerProvider> {
    let endpoint = format!("http://{}", collector.address);
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build().map_err(|error| {
        anyhow::anyhow!("cannot send spans to the collector at {}: {error}", collector.address)
    })?;
    let instance = KeyValue::new("service.instance.id", collector.node.to_owned());
    let resource = Resource::builder().with_service_name(SERVICE).with_attribute(instance).build();
    Ok(SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build())
}
