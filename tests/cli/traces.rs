//! `--trace` over three processes: the spans of a command go to a collector, or into the nodes' logs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use rustix::process::Signal;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::harness::cluster::{ThreeNodes, wait_for_replicas};
use crate::harness::wait::Wait;

/// A span that a node exported.
#[derive(Clone, Debug)]
struct ExportedSpan {
    node: String,
    name: String,
    trace: String,
    span: Vec<u8>,
    parent: Vec<u8>,
}

/// An OTLP collector that keeps all spans in memory.
#[derive(Clone, Default)]
struct Collector {
    spans: Arc<Mutex<Vec<ExportedSpan>>>,
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for spans in request.into_inner().resource_spans {
            let attributes = spans.resource.expect("a resource").attributes;
            let instance = attributes.into_iter().find(|a| a.key == "service.instance.id");
            let node = match instance.and_then(|a| a.value).and_then(|value| value.value) {
                Some(Value::StringValue(node)) => node,
                other => panic!("the resource has no `service.instance.id`: {other:?}"),
            };
            let received =
                spans.scope_spans.into_iter().flat_map(|scope| scope.spans).map(|span| ExportedSpan {
                    node: node.clone(),
                    name: span.name,
                    trace: hex::encode(span.trace_id),
                    span: span.span_id,
                    parent: span.parent_span_id,
                });
            self.spans.lock().unwrap().extend(received);
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Waits until `count` spans of a trace have arrived, and returns them.
    async fn wait(&self, trace: &str, count: usize) -> Vec<ExportedSpan> {
        let arrived = || -> Vec<ExportedSpan> {
            self.spans.lock().unwrap().iter().filter(|span| span.trace == trace).cloned().collect()
        };
        let wait = Wait::up_to(Duration::from_secs(60));
        wait.until_async(&format!("{count} spans arrive"), async || arrived().len() >= count).await;
        arrived()
    }
}

fn start(arguments: &[&str]) -> ThreeNodes {
    let three = ThreeNodes::start_empty(arguments);
    three.node(0).run(["machine", "create", "kv", "--module", "builtin:kv"]).ok();
    wait_for_replicas(three.node(0), "kv");
    three
}

/// Sends a traced command to a follower. Returns the trace id.
fn put_traced(three: &ThreeNodes) -> String {
    let shown = three.node(0).run(["machine", "show", "kv", "--json"]).json();
    let leads = |replica: &&serde_json::Value| replica["role"] == "leader";
    let logs = shown["replica_logs"].as_array().expect("replicas");
    let leader = logs.iter().find(leads).expect("a leader")["name"].clone();
    let other = (0..3).find(|number| leader != format!("n{number}")).expect("a follower");
    let done = three.node(other).run(["kv", "put", "a", "1", "--trace"]);
    assert_eq!(done.code, 0, "{done:?}");
    let trace = done.stderr.lines().find_map(|line| line.strip_prefix("trace "));
    trace.expect("the trace id").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_traced_command_leaves_a_span_of_every_stage_on_every_node() {
    let collector = Collector::default();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let otlp = listener.local_addr().unwrap().to_string();
    let server = tonic::transport::Server::builder().add_service(TraceServiceServer::new(collector.clone()));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));

    let three = tokio::task::block_in_place(|| start(&["--otlp", &otlp]));
    let trace = tokio::task::block_in_place(|| put_traced(&three));
    let span = collector.wait(&trace, 6).await;
    let named = |name: &str| span.iter().filter(|span| span.name == name).cloned().collect::<Vec<_>>();
    let (request, forward, commit) = (named("request"), named("forward"), named("commit"));
    assert_eq!((request.len(), forward.len(), commit.len()), (1, 1, 1), "{span:?}");
    assert_eq!(forward[0].node, request[0].node, "the node that received the request forwards it");
    assert_ne!(commit[0].node, request[0].node, "the leader is another node");
    assert_eq!(forward[0].parent, request[0].span);
    assert_eq!(commit[0].parent, forward[0].span);
    let applied: BTreeSet<String> = named("apply").into_iter().map(|span| span.node).collect();
    assert_eq!(applied.into_iter().collect::<Vec<_>>(), ["n0", "n1", "n2"]);
    tokio::task::block_in_place(|| drop(three));
}

#[test]
fn without_a_collector_a_traced_command_is_logged() {
    let mut three = start(&[]);
    let trace = put_traced(&three);
    three.node(0).run(["kv", "put", "b", "2"]).ok();
    // A node that returns this value has applied the traced command as well.
    three.running().for_each(|node| assert_eq!(node.run(["kv", "get", "b"]).ok(), "2"));
    let mut lines = Vec::new();
    for node in [0, 1, 2].map(|number| three.take(number)) {
        node.signal(Signal::TERM);
        let log = node.end().1;
        lines.extend(log.lines().filter(|line| line.contains(&trace)).map(str::to_owned));
    }
    let of =
        |stage: &str| lines.iter().filter(|line| line.contains(&format!("\"name\":\"{stage}\""))).count();
    assert_eq!((of("request"), of("forward"), of("commit"), of("apply")), (1, 1, 1, 3), "{lines:#?}");
}
