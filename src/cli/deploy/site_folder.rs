//! Reads the folder of a site.
//!
//! Promises: it has no hidden file and nothing from outside the folder, also through a link; a folder beyond
//! the limits is refused before any file is read.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use statehouse_internal_client::access::Binding;
use statehouse_internal_client::access::v1::{Site, SiteContent};
use statehouse_internal_server::bindings::site;

use crate::cli::Usage;
use crate::cli::application::{BindingSpec, LOGIN_PATH};
use crate::toolchain::project::FILE;

pub const SITE_FILES_MAX: usize = 10_000;
pub const SITE_BYTES_MAX: u64 = 128 << 20;
const PATH_BYTES_MAX: usize = 512;
/// The only hidden folder that is meant for the public (RFC 8615).
const WELL_KNOWN: &str = ".well-known";

/// A site as it should be.
pub struct SiteFolder {
    /// Without a manifest.
    pub binding: Binding,
    pub site: Site,
    /// By their paths.
    pub files: BTreeMap<String, (SiteContent, Vec<u8>)>,
    /// The paths that are left out.
    pub hidden: Vec<String>,
}

/// The files found so far.
#[derive(Default)]
struct FolderListing {
    files: Vec<(String, PathBuf)>,
    hidden: Vec<String>,
    entries: usize,
    bytes: u64,
}

impl SiteFolder {
    /// `None` if the deployment has no site.
    pub fn read(spec: &BindingSpec) -> Result<Option<SiteFolder>, Usage> {
        let (Some(binding), Some((place, root))) = (spec.site(), &spec.site_folder) else { return Ok(None) };
        let folder = SiteFolder::read_at(binding, root, spec.site_login.as_deref());
        folder.map(Some).map_err(|why| Usage(format!("{place}: {why:#}")))
    }

    fn read_at(binding: &Binding, root: &Path, login: Option<&str>) -> anyhow::Result<SiteFolder> {
        let (mut listing, mut files) = (FolderListing::default(), BTreeMap::new());
        listing.add(root, root, "")?;
        for (path, file) in listing.files {
            let bytes = fs::read(&file).with_context(|| format!("cannot read {file:?}"))?;
            files.insert(path, (site::content_of(&bytes), bytes));
        }
        let site = binding.site.clone().unwrap_or_default();
        ensure!(!files.is_empty(), "{root:?} has no files: build the page first");
        ensure!(
            site.fallback.is_empty() || files.contains_key(&site.fallback),
            "{root:?} has no {:?}: build the page first, or set `fallback` to another file or to false",
            site.fallback
        );
        for folder in &site.immutable {
            let has_files = files.keys().any(|path| path.starts_with(&format!("{folder}/")));
            ensure!(has_files, "{root:?} has no folder {folder:?}, which `immutable` lists");
        }
        if let Some(json) = login {
            let former = files.insert(LOGIN_PATH.into(), (site::content_of(json.as_bytes()), json.into()));
            ensure!(former.is_none(), "{root:?} has {LOGIN_PATH:?}, which `login` makes: remove one of them");
        }
        Ok(SiteFolder { binding: binding.clone(), site, files, hidden: listing.hidden })
    }
}

impl FolderListing {
    /// Adds the contents of a folder, whose paths begin with `prefix`. Both folders are canonical.
    fn add(&mut self, root: &Path, folder: &Path, prefix: &str) -> anyhow::Result<()> {
        for entry in fs::read_dir(folder).with_context(|| format!("cannot read the folder {folder:?}"))? {
            let (name, file) = entry.map(|entry| (entry.file_name(), entry.path()))?;
            let name =
                name.to_str().with_context(|| format!("the name of {file:?} is not UTF-8: rename it"))?;
            let path = format!("{prefix}{name}");
            if is_hidden(name) {
                self.hidden.push(path);
                continue;
            }
            check_path(&path, name)?;
            self.entries += 1;
            ensure!(
                self.entries <= SITE_FILES_MAX,
                "the site has more than {SITE_FILES_MAX} files and folders: bundle them"
            );
            let target = file.canonicalize().with_context(|| format!("cannot read {file:?}"))?;
            let is_public = |inside: &Path| !inside.iter().any(|part| is_hidden(&part.to_string_lossy()));
            ensure!(
                target.strip_prefix(root).is_ok_and(is_public) && !folder.starts_with(&target),
                "{path:?} is a link that leaves the site's files: remove it, or copy its target"
            );
            let metadata = target.metadata()?;
            if metadata.is_dir() {
                self.add(root, &target, &format!("{path}/"))?;
                continue;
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
        }
        Ok(())
    }
}

fn is_hidden(name: &str) -> bool {
    name.starts_with('.') && name != WELL_KNOWN
}

fn check_path(path: &str, name: &str) -> anyhow::Result<()> {
    ensure!(
        name != FILE && path != "node_modules",
        "the folder has {path:?}, so it would publish sources and perhaps secrets: name the built \
         page's folder"
    );
    ensure!(!path.starts_with("v1/"), "the API would hide {path:?}: rename the folder v1");
    ensure!(path.len() <= PATH_BYTES_MAX, "{path:?} is longer than {PATH_BYTES_MAX} bytes: shorten it");
    Ok(())
}
