//! A bucket of S3 on loopback, with the habits of some real ones. It has no `DeleteObjects`.

use std::collections::{BTreeMap, HashMap};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{SHA256, digest};
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use statehouse::backup::timestamp;

const DAY_MS: u64 = 86_400_000;
/// The region of the programs that use the bucket.
const OWN_REGION: &str = "eu-west-1";

/// How a bucket treats the checksum of a write.
#[derive(Clone, Copy, Default)]
pub enum Checksums {
    #[default]
    Optional,
    /// As with Object Lock.
    Required,
    Refused,
}

/// The settings and the objects of a bucket.
#[derive(Default)]
pub struct Contents {
    /// `None` for the region of its users.
    pub region: Option<&'static str>,
    pub checksums: Checksums,
    pub is_down: bool,
    /// The bytes of each object, and when they were written.
    pub objects: BTreeMap<String, (Bytes, u64)>,
    pub refusals: usize,
}

/// Serves `s3://bucket` until it is dropped.
pub struct MockBucket {
    url: String,
    contents: Arc<Mutex<Contents>>,
    _runtime: tokio::runtime::Runtime,
}

impl MockBucket {
    pub fn start() -> MockBucket {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());

        let contents = Arc::<Mutex<Contents>>::default();
        let router = axum::Router::new().fallback(answer).layer(DefaultBodyLimit::disable());
        runtime.spawn(axum::serve(listener, router.with_state(contents.clone())).into_future());
        MockBucket { url, contents, _runtime: runtime }
    }

    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    /// Points a command at this bucket alone. With credentials, it asks no metadata service for any.
    pub fn configure<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"AWS_"))
        {
            command.env_remove(name);
        }
        command.envs([
            ("AWS_ACCESS_KEY_ID", "tester"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_REGION", OWN_REGION),
            ("AWS_ENDPOINT_URL", &self.url),
            ("NO_PROXY", "127.0.0.1"),
        ])
    }

    /// Lets days pass, and applies a lifecycle rule that keeps objects for `kept_days`.
    pub fn pass_days(&self, days: u64, kept_days: u64) {
        self.contents().objects.retain(|_, (_, written_ms)| {
            *written_ms -= days * DAY_MS;
            *written_ms + kept_days * DAY_MS > now_ms()
        });
    }

    /// The names of the objects that contain a text.
    pub fn names_with(&self, part: &str) -> Vec<String> {
        self.contents().objects.keys().filter(|name| name.contains(part)).cloned().collect()
    }

    /// Deletes the objects whose names contain a text.
    pub fn lose(&self, part: &str) {
        self.contents().objects.retain(|name, _| !name.contains(part));
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

async fn answer(
    State(contents): State<Arc<Mutex<Contents>>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut contents = contents.lock().unwrap();
    if let Some(refusal) = contents.refusal(&method, &headers, &body) {
        contents.refusals += 1;
        return refusal;
    }

    let name = uri.path().trim_start_matches("/bucket").trim_start_matches('/');
    match method {
        Method::GET if name.is_empty() => contents.list(uri.query().unwrap_or_default()).into_response(),
        Method::GET | Method::HEAD => match contents.objects.get(name) {
            Some((bytes, _)) => bytes.clone().into_response(),
            None => error(StatusCode::NOT_FOUND, "NoSuchKey"),
        },
        Method::PUT => {
            contents.objects.insert(name.to_owned(), (body, now_ms()));
            [("etag", "\"1\"")].into_response()
        }
        Method::DELETE => {
            contents.objects.remove(name);
            StatusCode::NO_CONTENT.into_response()
        }
        _ => error(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
    }
}

impl Contents {
    fn refusal(&self, method: &Method, headers: &HeaderMap, body: &[u8]) -> Option<Response> {
        let header = |name| headers.get(name).map(|value| value.to_str().unwrap());
        let region = self.region.unwrap_or(OWN_REGION);
        if self.is_down {
            return Some(error(StatusCode::FORBIDDEN, "AccessDenied"));
        }
        if !header("authorization").unwrap().contains(&format!("/{region}/s3/")) {
            let moved = error(StatusCode::MOVED_PERMANENTLY, "PermanentRedirect");
            return Some(([("x-amz-bucket-region", region)], moved).into_response());
        }
        if method != Method::PUT {
            return None;
        }

        let code = match (self.checksums, header("x-amz-checksum-sha256")) {
            (Checksums::Required, None) => "InvalidRequest",
            (Checksums::Refused, Some(_)) => "InvalidArgument",
            (_, Some(sum)) if sum != STANDARD.encode(digest(&SHA256, body)) => "BadDigest",
            _ => return None,
        };
        Some(error(StatusCode::BAD_REQUEST, code))
    }

    fn list(&self, query: &str) -> String {
        let query: HashMap<_, _> = url::form_urlencoded::parse(query.as_bytes()).collect();
        let [prefix, after] =
            ["prefix", "start-after"].map(|name| query.get(name).map_or("", |value| &**value));

        let mut page = String::from("<ListBucketResult>");
        for (name, (bytes, written_ms)) in &self.objects {
            if name.starts_with(prefix) && name.as_str() > after {
                page += &format!(
                    "<Contents><Key>{name}</Key><Size>{}</Size><LastModified>{}</LastModified></Contents>",
                    bytes.len(),
                    timestamp(*written_ms)
                );
            }
        }
        page + "</ListBucketResult>"
    }
}

fn error(status: StatusCode, code: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code></Error>")).into_response()
}
