//! The spans that nodes add to a trace.

use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::{TARGET, TraceContext};
use crate::id::{GroupId, Index, NodeId};

impl TraceContext {
    /// Creates the span of a request on the node that received it. Also returns the context for spans within
    /// it.
    #[doc(hidden)]
    pub fn request(self, kind: &'static str, machine: &str) -> (Span, TraceContext) {
        let trace = self.trace_id();
        let span = tracing::info_span!(target: TARGET, "request", trace, kind, machine);
        let within = self.adopt(&span);
        (span, within)
    }

    /// Creates the span of a request while another node handles it. Also returns the context for spans within
    /// it.
    #[doc(hidden)]
    pub fn forward(self, to: NodeId) -> (Span, TraceContext) {
        let trace = self.trace_id();
        let span = tracing::info_span!(target: TARGET, "forward", trace, %to);
        let within = self.adopt(&span);
        (span, within)
    }

    /// Creates the span of a command from its arrival at the leader until it is committed.
    #[doc(hidden)]
    pub fn commit(self, group: GroupId) -> Span {
        let trace = self.trace_id();
        let span = tracing::info_span!(target: TARGET, "commit", trace, %group);
        self.adopt(&span);
        span
    }

    /// Creates the span of a command while a replica applies its batch.
    #[doc(hidden)]
    pub fn apply(self, node: &str, group: GroupId, index: Index) -> Span {
        let trace = self.trace_id();
        let span = tracing::info_span!(target: TARGET, "apply", trace, node, %group, %index);
        self.adopt(&span);
        span
    }

    /// Makes `span` a child of this context. Returns the context for spans within `span`: without an exporter
    /// spans have no ids, and it stays the same.
    fn adopt(self, span: &Span) -> TraceContext {
        let (trace, parent) = (TraceId::from_bytes(self.trace), SpanId::from_bytes(self.span));
        let parent = SpanContext::new(trace, parent, TraceFlags::SAMPLED, true, TraceState::NONE);
        // Fails if nothing exports spans, or if the log's filter leaves this one out.
        if span.set_parent(opentelemetry::Context::new().with_remote_span_context(parent)).is_err() {
            return self;
        }
        let own = span.context().span().span_context().span_id();
        if own == SpanId::INVALID { self } else { TraceContext { span: own.to_bytes(), ..self } }
    }
}
