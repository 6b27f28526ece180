//! Serves the pages of applications on the public port: finds the site of a host, and the file of a path.
//!
//! # Layout
//! - `file`: the response for one file; `store`: reads files from their machines

mod file;
mod store;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use percent_encoding::percent_decode_str;

use self::file::FileRequest;
use self::store::SiteStore;
use crate::api::auth::without_internals;
use crate::api::origins::{addressee, header_text, host_of};
use crate::bindings::site::{self, SiteTarget};
use crate::error::Error;
use crate::memory;
use crate::node::Node;

/// Marks a request that an application's routes answer unless the site has a file for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BesideRoutes {
    /// A route has its path.
    Matched,
    /// They would only refuse it.
    Unmatched,
    /// They have answered with 404, which a visitor should see as the site's page.
    Missing,
}

/// The route of all paths outside the API.
pub fn routes(node: Node) -> Router {
    let store = Arc::new(SiteStore::new(node));
    memory::register(&store);
    memory::register_part("sites", &store, SiteStore::bytes);
    Router::new().fallback(answer).with_state(store)
}

async fn answer(State(store): State<Arc<SiteStore>>, request: Request) -> Response {
    let (head, _) = request.into_parts();
    // A node that starts does not know yet whether a route takes the request.
    if head.method != Method::GET && head.method != Method::HEAD && store.node.ready().is_ok() {
        let why = "a page takes only GET and HEAD: calls begin with /v1/machines/, hooks with /v1/hooks/\n";
        return (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD")], why).into_response();
    }
    let mut found = look_up(&store, &head).await;
    // The page that asks for this file may come from a node that has learned of a deployment first.
    let is_found = matches!(&found, Ok(Some(response)) if response.status() != StatusCode::NOT_FOUND);
    if !is_found && head.extensions.get::<BesideRoutes>().is_none() && store.node.confirm_rules().await {
        found = look_up(&store, &head).await;
    }
    let mut response = match found.map_err(without_internals) {
        Ok(Some(response)) => response,
        Ok(None) => (StatusCode::NOT_FOUND, "not found\n").into_response(),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    };
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

async fn look_up(store: &Arc<SiteStore>, head: &Parts) -> Result<Option<Response>, Error> {
    store.node.ready()?;
    let host = host_of(addressee(head)).unwrap_or_default();
    let (Some(binding), Some(path)) = (store.node.site(&host), file_path(head)) else { return Ok(None) };
    let Some((site, content)) = binding.site.as_ref().and_then(|it| Some((it, it.manifest.as_ref()?))) else {
        return Ok(None);
    };
    let (machine, now_ms) = (binding.machine.as_str(), store.node.cluster_clock().wall_ms());
    let manifest = store.manifest(machine, content).await?;
    let find = |path: &str| site::find(&manifest, path).filter(|file| site::is_served(site, file, now_ms));
    let is_immutable = site::is_immutable(site, &path);
    let beside_routes = head.extensions.get::<BesideRoutes>();
    let may_fall_back = match beside_routes {
        Some(routes) => *routes == BesideRoutes::Unmatched && is_navigation(head),
        None => is_navigation(head) || !path.contains('.'),
    };
    let is_hidden = path.split('/').any(|part| part.starts_with('.'));
    let (file, status) = match site::target_of(&path, |path| find(path).is_some()) {
        Some(SiteTarget::File(path)) => (find(&path), StatusCode::OK),
        Some(SiteTarget::AddSlash) => return Ok(Some(redirect(head, &format!("{}/", head.uri.path())))),
        Some(SiteTarget::RemoveSlash) if head.uri.path().ends_with('/') => {
            return Ok(Some(redirect(head, head.uri.path().trim_end_matches('/'))));
        }
        // The path is for the page's own router. A missing script must not get that page.
        _ if may_fall_back && !is_immutable && !is_hidden && find(&site.fallback).is_some() => {
            (find(&site.fallback), StatusCode::OK)
        }
        _ if beside_routes.is_some_and(|it| *it != BesideRoutes::Missing || !is_navigation(head)) => {
            return Ok(None);
        }
        _ => (find(&manifest.not_found), StatusCode::NOT_FOUND),
    };
    let Some(file) = file else { return Ok(None) };
    let mut response = FileRequest { store, machine, head, file, is_immutable, status }.answer().await?;
    response.headers_mut().extend(site::headers_of(site).map_err(Error::Invalid)?);
    Ok(Some(response))
}

/// The decoded path of a request, without its first slash.
fn file_path(head: &Parts) -> Option<String> {
    Some(percent_decode_str(head.uri.path().strip_prefix('/')?).decode_utf8().ok()?.into_owned())
}

/// Whether a browser would show the response as a page.
fn is_navigation(head: &Parts) -> bool {
    header_text(head, "accept").is_some_and(|types| types.contains("text/html"))
}

/// Temporary, because browsers would keep a permanent one after a deployment that reverses it.
fn redirect(head: &Parts, path: &str) -> Response {
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Redirect::temporary(&format!("{path}{query}")).into_response()
}
