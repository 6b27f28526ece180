//! The files of a site, and the paths that lead to them.
//!
//! A path is only ever looked up in the manifest, so none can leave the site. The catalog has the hashes of
//! the manifest, and that has those of the files: writing to the site's machine cannot change a page.

use axum::http::{HeaderMap, HeaderName, HeaderValue};

use crate::access::v1::{Site, SiteContent, SiteFile, SiteManifest};

/// The size of all chunks of a content but the last. Part of the stored format.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The beginning of the key of each chunk. Its hash follows.
pub const CHUNK_PREFIX: &str = "site-chunks/";
/// The file for the path of a folder.
pub const INDEX: &str = "index.html";
const TYPE_BYTES_MAX: usize = 200;

/// The headers that describe a single response.
const OWN_HEADERS: [&str; 9] = [
    "cache-control",
    "connection",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "etag",
    "transfer-encoding",
    "vary",
];

/// The hash that names a chunk.
pub fn hash_of(chunk: &[u8]) -> String {
    blake3::hash(chunk).to_string()
}

/// Describes bytes by their chunks.
pub fn content_of(bytes: &[u8]) -> SiteContent {
    SiteContent { bytes: bytes.len() as u64, chunks: bytes.chunks(CHUNK_BYTES).map(hash_of).collect() }
}

/// The further headers of a site's responses.
pub(crate) fn headers_of(site: &Site) -> Result<HeaderMap, String> {
    let parsed = site.headers.iter().map(|header| {
        match (HeaderName::try_from(&header.name), HeaderValue::try_from(&header.value)) {
            (Ok(name), _) if OWN_HEADERS.contains(&name.as_str()) => {
                Err(format!("the node sets the header `{name}` for each file: leave it out"))
            }
            (Ok(name), Ok(value)) => Ok((name, value)),
            _ => Err(format!("the header {:?} has a character that HTTP does not allow", header.name)),
        }
    });
    parsed.collect()
}

/// Whether browsers may keep a file without asking again.
pub fn is_immutable(site: &Site, path: &str) -> bool {
    site.immutable
        .iter()
        .any(|folder| path.strip_prefix(folder.as_str()).is_some_and(|it| it.starts_with('/')))
}

/// Whether a file is in the site, or has left it only recently and may be a part of an open tab's program.
pub fn is_served(site: &Site, file: &SiteFile, now_ms: u64) -> bool {
    if file.retired_ms == 0 {
        return true;
    }

    let is_code = [".js", ".mjs", ".css", ".wasm"].iter().any(|ending| file.path.ends_with(ending));
    let is_recent = site.keep_ms > 0 && now_ms < file.retired_ms.saturating_add(site.keep_ms);
    is_recent && (is_code || is_immutable(site, &file.path))
}

/// The way in which a site answers a path.
#[derive(Debug, PartialEq, Eq)]
pub enum SiteTarget {
    /// With the file of this path.
    File(String),
    /// With a redirect to the same path with a last slash, which the page's relative links need.
    AddSlash,
    /// With a redirect to the same path without it.
    RemoveSlash,
}

/// Finds the answer to a decoded path without its first slash. `has` tells whether the site has a file.
pub fn target_of(path: &str, has: impl Fn(&str) -> bool) -> Option<SiteTarget> {
    let is_folder = path.is_empty() || path.ends_with('/');
    let page = format!("{path}{}", if is_folder { INDEX } else { ".html" });
    if let Some(file) = [path.to_owned(), page].into_iter().find(|it| has(it)) {
        return Some(SiteTarget::File(file));
    }
    match path.strip_suffix('/') {
        Some(bare) => (!bare.is_empty() && has(&format!("{bare}.html"))).then_some(SiteTarget::RemoveSlash),
        None => has(&format!("{path}/{INDEX}")).then_some(SiteTarget::AddSlash),
    }
}

/// The media type that a file with this name has, if its name tells.
pub fn type_by_name(path: &str) -> Option<&'static str> {
    match path.rsplit(['/', '.']).next() {
        Some("cjs") => Some("text/javascript"),
        Some("apple-app-site-association") => Some("application/json"),
        _ => mime_guess::from_path(path).first_raw(),
    }
}

/// The header `content-type` for a file.
pub fn content_type(file: &SiteFile) -> String {
    let own = Some(file.content_type.as_str()).filter(|it| check_content_type(it).is_ok());
    match own.or(type_by_name(&file.path)).unwrap_or("application/octet-stream") {
        text if text.starts_with("text/") && !text.contains(';') => format!("{text}; charset=utf-8"),
        other => other.into(),
    }
}

/// Checks that a text can be the header `content-type`.
pub fn check_content_type(text: &str) -> Result<(), String> {
    let is_valid = text.parse::<mime_guess::Mime>().is_ok_and(|it| !it.subtype().as_str().is_empty());
    match is_valid && text.len() <= TYPE_BYTES_MAX && HeaderValue::try_from(text).is_ok() {
        true => Ok(()),
        false => Err(format!("expected a media type of up to {TYPE_BYTES_MAX} bytes, such as \"image/png\"")),
    }
}

/// The file with exactly this path.
pub fn find<'m>(manifest: &'m SiteManifest, path: &str) -> Option<&'m SiteFile> {
    manifest.files.binary_search_by(|file| file.path.as_str().cmp(path)).ok().map(|at| &manifest.files[at])
}
