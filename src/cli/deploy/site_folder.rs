//! Reads the folder of a site.
//!
//! Promises: it has nothing from outside the folder, also through a link; it has a hidden file only if
//! `include` lists it, or if it is a script or style that another file names; a folder beyond the limits is
//! refused before its files are read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use statehouse_internal_client::access::v1::{Route, Site, SiteContent};
use statehouse_internal_client::access::{Binding, Segment};
use statehouse_internal_server::bindings::site::{self, SiteTarget};

use super::site_links;
use crate::cli::Usage;
use crate::cli::application::{BindingSpec, LOGIN_PATH, SiteSource};
use crate::toolchain::project::FILE;

pub const SITE_FILES_MAX: usize = 10_000;
pub const SITE_BYTES_MAX: u64 = 128 << 20;
const PATH_BYTES_MAX: usize = 512;
/// The only hidden folder that is meant for the public (RFC 8615).
const WELL_KNOWN: &str = ".well-known";
/// The page that generators of static sites write for missing files.
const NOT_FOUND: &str = "404.html";
/// The endings of the files that bundlers write, and may name after a hidden folder.
const CHUNK_ENDINGS: [&str; 4] = [".js", ".mjs", ".css", ".wasm"];
/// The first bytes of images, at an offset. Next names some of its images without an ending.
const IMAGE_SIGNATURES: [(usize, &[u8], &str); 5] = [
    (0, b"\x89PNG\r\n\x1a\n", "image/png"),
    (0, b"\xff\xd8\xff", "image/jpeg"),
    (0, b"GIF8", "image/gif"),
    (8, b"WEBPVP8", "image/webp"),
    (4, b"ftypavif", "image/avif"),
];

/// A site as it should be.
pub struct SiteFolder {
    /// Without a manifest.
    pub binding: Binding,
    pub site: Site,
    /// By their paths.
    pub files: BTreeMap<String, FolderFile>,
    /// The paths that are left out.
    pub hidden: Vec<String>,
    /// The page for the status 404; empty if there is none.
    pub not_found: String,
    /// The files that pages name, and the site lacks. Each comes with the first such page.
    pub missing: BTreeMap<String, String>,
    /// The files that a route would hide, each with that route.
    pub shadowed: Vec<(String, Route)>,
}

pub struct FolderFile {
    pub content: SiteContent,
    pub bytes: Vec<u8>,
    /// Empty for the type of its name.
    pub content_type: String,
}

/// The files found so far.
struct FolderListing<'a> {
    source: &'a SiteSource,
    /// Those that are not read yet.
    files: Vec<(String, PathBuf)>,
    hidden: Vec<String>,
    entries: usize,
    bytes: u64,
}

impl SiteFolder {
    /// `None` if the deployment has no site.
    pub fn read(spec: &BindingSpec) -> Result<Option<SiteFolder>, Usage> {
        let (Some(binding), Some(source)) = (spec.site(), &spec.site_source) else { return Ok(None) };
        let folder = SiteFolder::read_at(binding, source, spec.site_login.as_deref());
        let mut folder = folder.map_err(|why| Usage(format!("{}: {why:#}", source.place)))?;
        let routes = spec.routes().into_iter().flat_map(|it| &it.routes).flat_map(|it| &it.routes);
        folder.check_paths(source, &Vec::from_iter(routes.filter(|route| route.method == "GET")));
        Ok(Some(folder))
    }

    fn read_at(binding: &Binding, source: &SiteSource, login: Option<&str>) -> anyhow::Result<SiteFolder> {
        let root = &source.root;
        let mut listing =
            FolderListing { source, files: Vec::new(), hidden: Vec::new(), entries: 0, bytes: 0 };
        listing.add(root, "")?;
        let mut files = listing.read_files()?;
        ensure!(!files.is_empty(), "{root:?} has no files: build the page first");
        // A page with a router of its own may copy itself there, for hosts that have no fallback.
        let content = |path: &str| files.get(path).map(|file| &file.content);
        let has_own_page = content(NOT_FOUND).is_some() && content(NOT_FOUND) != content(site::INDEX);
        let usual = if has_own_page { NOT_FOUND } else { "" };
        let not_found = source.not_found.clone().unwrap_or_else(|| usual.into());
        let mut site = binding.site.clone().unwrap_or_default();
        if !not_found.is_empty() && !source.has_fallback {
            site.fallback.clear();
        }
        for (key, path) in [("fallback", &site.fallback), ("not_found", &not_found)] {
            ensure!(
                path.is_empty() || files.contains_key(path),
                "{root:?} has no {path:?}: build the page first, or set `{key}` to another file or to false"
            );
        }
        for folder in &site.immutable {
            let has_files = files.keys().any(|path| path.starts_with(&format!("{folder}/")));
            ensure!(has_files, "{root:?} has no folder {folder:?}, which `immutable` lists");
        }
        if let Some(json) = login {
            let former = files.insert(LOGIN_PATH.into(), FolderFile::new(source, LOGIN_PATH, json.into()));
            ensure!(former.is_none(), "{root:?} has {LOGIN_PATH:?}, which `login` makes: remove one of them");
        }
        Ok(SiteFolder {
            binding: binding.clone(),
            site,
            files,
            hidden: listing.hidden,
            not_found,
            missing: BTreeMap::new(),
            shadowed: Vec::new(),
        })
    }

    /// Finds the files that pages would not get. `routes` are the application's routes for GET.
    fn check_paths(&mut self, source: &SiteSource, routes: &[&Route]) {
        // A route that begins with a parameter yields to files, and stands in for none.
        let route_of = |path: &str| {
            let segments = Vec::from_iter(path.split('/'));
            let is_first = |route: &Route| matches!(route.segments().next(), Some(Segment::Text(_)));
            routes
                .iter()
                .find(|route| is_first(route) && route.matches(&segments))
                .map(|route| Route::clone(route))
        };
        for (path, file) in &self.files {
            let short = path.strip_suffix(site::INDEX).filter(|it| it.is_empty() || it.ends_with('/'));
            let mut addresses = [path.as_str()].into_iter().chain(short.or(path.strip_suffix(".html")));
            self.shadowed.extend(addresses.find_map(route_of).map(|route| (path.clone(), route)));
            if !path.ends_with(".html") {
                continue;
            }
            for named in site_links::loaded_paths(path, &file.bytes) {
                let target = site::target_of(&named, |path| self.files.contains_key(path));
                let is_served = matches!(target, Some(SiteTarget::File(_)))
                    || named.starts_with("v1/")
                    || route_of(&named).is_some()
                    || source.external.iter().any(|external| is_within(&named, external));
                if !is_served {
                    self.missing.entry(named).or_insert_with(|| path.clone());
                }
            }
        }
    }
}

impl FolderFile {
    fn new(source: &SiteSource, path: &str, bytes: Vec<u8>) -> FolderFile {
        let exact = source.types.iter().filter(|(pattern, _)| pattern == path);
        let by_ending =
            source.types.iter().filter(|(it, _)| it.strip_prefix('*').is_some_and(|end| path.ends_with(end)));
        let declared = exact.chain(by_ending.max_by_key(|(pattern, _)| pattern.len())).next();
        let has_signature =
            |(at, start, _): &&(usize, &[u8], &str)| bytes.get(*at..).is_some_and(|it| it.starts_with(start));
        let image =
            IMAGE_SIGNATURES.iter().find(has_signature).filter(|_| site::type_by_name(path).is_none());
        let content_type =
            declared.map(|(_, it)| it.as_str()).or(image.map(|(.., it)| *it)).unwrap_or_default();
        FolderFile { content: site::content_of(&bytes), content_type: content_type.into(), bytes }
    }
}

impl FolderListing<'_> {
    /// Adds the contents of a canonical folder, whose paths begin with `prefix`.
    fn add(&mut self, folder: &Path, prefix: &str) -> anyhow::Result<()> {
        for entry in fs::read_dir(folder).with_context(|| format!("cannot read the folder {folder:?}"))? {
            let (name, file) = entry.map(|entry| (entry.file_name(), entry.path()))?;
            let name =
                name.to_str().with_context(|| format!("the name of {file:?} is not UTF-8: rename it"))?;
            let path = format!("{prefix}{name}");
            match self.is_public(&path) || self.source.include.iter().any(|it| is_within(it, &path)) {
                true => self.add_entry(path, &file)?,
                false => self.hidden.push(path),
            }
        }
        Ok(())
    }

    fn is_public(&self, path: &str) -> bool {
        // Below a folder that `include` lists, hidden names stay hidden.
        let listed = self.source.include.iter().filter(|it| is_within(path, it)).map(String::len).max();
        !path[listed.unwrap_or(0)..].split('/').any(is_hidden)
    }

    fn add_entry(&mut self, path: String, file: &Path) -> anyhow::Result<()> {
        check_path(&path)?;
        self.entries += 1;
        ensure!(
            self.entries <= SITE_FILES_MAX,
            "the site has more than {SITE_FILES_MAX} files and folders: bundle them"
        );
        let target = file.canonicalize().with_context(|| format!("cannot read {file:?}"))?;
        let is_public = |inside: &Path| self.is_public(&inside.to_string_lossy());
        ensure!(
            target == file
                || (target.strip_prefix(&self.source.root).is_ok_and(is_public)
                    && !file.starts_with(&target)),
            "{path:?} is a link that leaves the site's files: remove it, or copy its target"
        );
        let metadata = target.metadata()?;
        if metadata.is_dir() {
            return self.add(&target, &format!("{path}/"));
        }
        ensure!(metadata.is_file(), "{path:?} is no regular file: remove it");
        self.bytes += metadata.len();
        ensure!(
            self.bytes <= SITE_BYTES_MAX,
            "with {path:?} the site has {} bytes, the limit is {SITE_BYTES_MAX}: keep large files in an \
             object store",
            self.bytes
        );
        self.files.push((path, target));
        Ok(())
    }

    /// Reads the files, and the hidden chunks that they name.
    fn read_files(&mut self) -> anyhow::Result<BTreeMap<String, FolderFile>> {
        let is_chunk = |path: &str| CHUNK_ENDINGS.iter().any(|ending| path.ends_with(ending));
        let mut files = BTreeMap::new();
        while !self.files.is_empty() {
            let mut named = BTreeSet::new();
            for (path, file) in std::mem::take(&mut self.files) {
                let bytes = fs::read(&file).with_context(|| format!("cannot read {file:?}"))?;
                let is_page = path.ends_with(".html");
                if self.hidden.iter().any(|it| is_chunk(it)) && (is_page || is_chunk(&path)) {
                    named.extend(site_links::quoted_hidden_paths(&path, &bytes));
                    named.extend(
                        is_page.then(|| site_links::loaded_paths(&path, &bytes)).into_iter().flatten(),
                    );
                }
                files.insert(path.clone(), FolderFile::new(self.source, &path, bytes));
            }
            let is_named = |path: &mut String| is_chunk(path) && named.contains(path);
            for path in Vec::from_iter(self.hidden.extract_if(.., is_named)) {
                let file = self.source.root.join(&path);
                self.add_entry(path, &file)?;
            }
        }
        self.hidden.sort();
        Ok(files)
    }
}

/// Whether a path is `folder`, or below it.
pub fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub fn is_hidden(name: &str) -> bool {
    name.starts_with('.') && name != WELL_KNOWN
}

fn check_path(path: &str) -> anyhow::Result<()> {
    ensure!(
        path.rsplit('/').next() != Some(FILE) && path != "node_modules",
        "the folder has {path:?}, so it would publish sources and perhaps secrets: name the built \
         page's folder"
    );
    ensure!(!path.starts_with("v1/"), "the API would hide {path:?}: rename the folder v1");
    ensure!(path.len() <= PATH_BYTES_MAX, "{path:?} is longer than {PATH_BYTES_MAX} bytes: shorten it");
    Ok(())
}
