//! The deadlines of calls.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::etcd::Server;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Without a gRPC client, which would cancel the call itself.
#[tokio::test(flavor = "multi_thread")]
async fn the_server_cancels_a_call_at_its_deadline() {
    let server = Server::statehouse();
    let stream = TcpStream::connect(&server.address).await.expect("the server listens");
    let (mut sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request =
        tonic::codegen::http::Request::post(format!("http://{}/etcdserverpb.KV/Put", server.address))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", "50m")
            .body(())
            .expect("a request");
    let (response, _unsent_message) = sender.send_request(request, false).expect("the connection is open");
    let response = timeout(TIMEOUT, response).await.expect("in time").expect("a response");
    let status = tonic::Status::from_header_map(response.headers()).expect("a status");
    assert_eq!((status.code(), status.message()), (tonic::Code::Cancelled, "Timeout expired"));
}
