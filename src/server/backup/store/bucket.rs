//! A prefix in a bucket of S3, or of a server with its API.
//!
//! Buckets differ in two ways that the variables `AWS_*` cannot state for each location: in their region,
//! and in whether a write needs a checksum. Object Lock requires one, and some servers refuse it. So both are
//! learned from the server's refusals, and the refused request is sent again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::{Method, StatusCode};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use parking_lot::Mutex;

use crate::backup::location;

/// How long a request is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// A request may be refused once for its region, and once for its checksum.
const ATTEMPTS_MAX: u32 = 3;

/// The form of the requests to a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Dialect {
    /// `None` for the region of the variables.
    region: Option<String>,
    has_checksums: bool,
}

/// Sends requests in the form that the bucket accepts.
pub(super) struct S3Bucket {
    builder: AmazonS3Builder,
    prefix: Path,
    /// The dialect for the next request.
    wanted: Arc<Mutex<Dialect>>,
    /// The client of the last request, with its dialect.
    client: Mutex<Option<(Dialect, Arc<dyn ObjectStore>)>>,
}

impl S3Bucket {
    /// Reads the variables `AWS_*`. Sends no request.
    pub fn open(bucket: &str, prefix: &str) -> Result<S3Bucket, Box<dyn std::error::Error>> {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in std::env::vars_os() {
            let Some(name) = name.to_str().filter(|name| name.starts_with("AWS_")) else { continue };
            let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
            let value = value.to_str().ok_or("is not UTF-8").and_then(|value| setting(key, value));
            builder = builder.with_config(key, value.map_err(|why| format!("{name} {why}"))?);
        }

        let endpoints = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
        let endpoint = endpoints.iter().find_map(|key| builder.get_config_value(key));
        let allow_http = endpoint.is_some_and(|url| url.starts_with("http://"));
        let builder = builder
            .with_bucket_name(bucket)
            .with_retry(RetryConfig { retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() })
            .with_allow_http(allow_http)
            // The library would send even one deletion as `DeleteObjects`, which some servers lack.
            .with_disable_bulk_delete(true);

        // All clients share the credentials, whose source does not depend on the bucket's region.
        let credentials = builder.clone().build()?.credentials().clone();
        Ok(S3Bucket {
            builder: builder.with_credentials(credentials),
            prefix: Path::parse(prefix)?,
            wanted: Arc::default(),
            client: Mutex::default(),
        })
    }

    /// Sends a request, and again if the refusal asks for another dialect.
    pub async fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        send: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> object_store::Result<T> {
        let mut attempt = 1;
        loop {
            let dialect = self.wanted.lock().clone();
            let result = send(self.client(&dialect)?).await;
            if result.is_ok() || attempt == ATTEMPTS_MAX || *self.wanted.lock() == dialect {
                return result;
            }
            attempt += 1;
        }
    }

    fn client(&self, dialect: &Dialect) -> object_store::Result<Arc<dyn ObjectStore>> {
        let mut last = self.client.lock();
        if let Some((spoken, client)) = &*last
            && spoken == dialect
        {
            return Ok(client.clone());
        }

        let learner = Learner { spoken: dialect.clone(), wanted: self.wanted.clone() };
        let mut builder = self.builder.clone().with_http_connector(learner);
        if let Some(region) = &dialect.region {
            builder = builder.with_region(region);
        }
        if dialect.has_checksums {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }

        let client: Arc<dyn ObjectStore> = Arc::new(PrefixStore::new(builder.build()?, self.prefix.clone()));
        *last = Some((dialect.clone(), client.clone()));
        Ok(client)
    }
}

/// Reads the refusals that one client receives. The library's errors have neither the status nor the headers.
#[derive(Clone, Debug)]
struct Learner {
    spoken: Dialect,
    wanted: Arc<Mutex<Dialect>>,
}

impl Learner {
    fn learn(&self, method: &Method, response: &HttpResponse) {
        if response.status().is_success() {
            return;
        }

        // The region becomes a part of a host name.
        let region = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = region.filter(|region| !region.is_empty() && location::is_name(region));
        let is_malformed = matches!(response.status(), StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED);
        if let Some(region) = region
            && self.spoken.region.as_deref() != Some(region)
        {
            self.wanted.lock().region = Some(region.to_owned());
        } else if method == Method::PUT && is_malformed {
            // If the refusal had another reason, the next one undoes this.
            self.wanted.lock().has_checksums = !self.spoken.has_checksums;
        }
    }
}

impl HttpConnector for Learner {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(LearningClient { client, learner: self.clone() }))
    }
}

#[derive(Debug)]
struct LearningClient {
    client: HttpClient,
    learner: Learner,
}

impl HttpService for LearningClient {
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(async move {
            let method = request.method().clone();
            let response = self.client.execute(request).await?;
            self.learner.learn(&method, &response);
            Ok(response)
        })
    }
}

/// Checks a setting of S3, and removes the white space around it, such as the line end of a secret that was
/// made with `echo`. The error never has the value, which may be a secret.
fn setting(key: AmazonS3ConfigKey, value: &str) -> Result<&str, &'static str> {
    use AmazonS3ConfigKey::{Client, DefaultRegion, Endpoint, Region, S3Endpoint, StsEndpoint};
    let value = value.trim_ascii();
    match key {
        // The certificate of a proxy has several lines.
        Client(_) => Ok(value),
        _ if value.contains(char::is_control) => {
            Err("has a line end or another control character in the middle: set it to one line")
        }
        Region | DefaultRegion if !location::is_name(value) => {
            Err("may have only letters, digits, `-`, `_` and `.`, as in eu-west-1")
        }
        Endpoint | S3Endpoint | StsEndpoint if !is_endpoint(value) => {
            Err("must begin with https:// or http://, followed by HOST or HOST:PORT")
        }
        _ => Ok(value),
    }
}

fn is_endpoint(url: &str) -> bool {
    let Ok(url) = url.parse::<hyper::Uri>() else { return false };
    let is_host_and_port =
        |text: &str| !text.contains('@') && (url.host() == Some(text) || url.port().is_some());
    matches!(url.scheme_str(), Some("http" | "https"))
        && url.authority().is_some_and(|authority| is_host_and_port(authority.as_str()))
}
