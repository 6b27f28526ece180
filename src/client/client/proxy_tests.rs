//! Tests that the response of a proxy proves neither that a request was carried out, nor that it was not.

use axum::body::Body;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpListener;

use super::Client;
use crate::machine::settings::Settings;

/// The status of HTTP, perhaps one of gRPC, and the body.
type Page = (u16, Option<u16>, &'static [u8]);

/// Starts a server that responds to every request on one connection with a page. Returns its address.
async fn proxy((status, code, body): Page) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let respond = service_fn(move |_: hyper::Request<hyper::body::Incoming>| {
        let mut response = hyper::Response::builder().status(status);
        if let Some(code) = code {
            response = response.header("grpc-status", code);
        }
        std::future::ready(response.body(Body::from(body)))
    });
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let builder = Builder::new(TokioExecutor::new());
        // The client may break the connection.
        let _ = builder.serve_connection(TokioIo::new(stream), respond).await;
    });
    address
}

#[tokio::test]
async fn a_command_stays_in_doubt_after_any_response_of_a_proxy() {
    // After the pages come an empty message, one that is cut, and one that is too long.
    let bodies: [&[u8]; 6] = [b"", b"ok", b"<html>down</html>", &[0; 5], b"\0\0\0\0\x09\x08", b"\0long"];
    let statuses = [200, 302, 400, 401, 403, 404, 405, 413, 429, 502, 503];
    let pages = statuses.into_iter().flat_map(|status| bodies.map(|body| (status, None, body)));
    for page in pages.chain((0..=16).map(|code| (200, Some(code), bodies[0]))) {
        let error = Client::new([proxy(page).await]).unwrap().apply("kv", "x").await.unwrap_err();
        assert!(error.may_have_been_applied(), "{page:?}: {error:?}");
    }
}

#[tokio::test]
async fn other_changes_stay_in_doubt_after_the_pages_of_several_proxies() {
    let missing: Page = (404, None, b"");
    let client = async || Client::new([proxy(missing).await, proxy(missing).await]).unwrap();
    let deleted = client().await.delete_machine("kv").await.unwrap_err();
    let configured = client().await.configure_machine("kv", Settings::default()).await.unwrap_err();
    for error in [deleted, configured] {
        assert!(error.may_have_been_applied() && error.to_string().contains("404"), "{error:?}");
    }
}
