//! Compares a site with that of a cluster, and publishes it.
//!
//! The chunks are stored first. One conditional change of the catalog then switches all nodes to the new
//! manifest. Promises: an interrupted or overtaken deployment leaves a whole site, and deletes no chunk that
//! another one relies on.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use statehouse_internal_client::access::v1::{Site, SiteContent, SiteFile, SiteManifest};
use statehouse_internal_client::access::{ApplicationList, Binding, BindingAction};
use statehouse_internal_server::bindings::site::{self, CHUNK_BYTES, CHUNK_PREFIX};

use super::access::list_change;
use super::bindings::plan_removes;
use super::machines::DeployedMachine;
use super::ownership::shown;
use super::plan::{DeployAction, DeployPlan};
use super::site_folder::{FolderFile, SITE_BYTES_MAX, SITE_FILES_MAX, SiteFolder, is_hidden, is_within};
use crate::cli::application::{Application, LOGIN_PATH};
use crate::cli::{duration, output};
use crate::client::{Client, Kv, KvPages, span};
use crate::kv::messages::{Compare, RangeRequest, RequestOp, TxnRequest};
use crate::time::Clock;

/// Each publication first writes this key, and deletes chunks only while no other has written it.
const CLAIM_KEY: &str = "site-publication";
const REQUESTS_AT_A_TIME: usize = 16;
const REQUEST_DELETIONS_MAX: usize = 16;
/// Besides text, the endings of the types that are worth compressing.
const COMPRESSED_TYPES: [&str; 7] = ["json", "xml", "javascript", "wasm", "ttf", "otf", "sfnt"];
/// The missing files that a refusal lists.
const MISSING_SHOWN_MAX: usize = 10;

/// The application's site as the cluster has it.
#[derive(Clone, Default)]
pub struct DeployedSite {
    revision: u64,
    site: Site,
    /// Only the files whose chunks are all stored.
    manifest: SiteManifest,
    /// Whether a chunk counts only after its hash is checked.
    verifies: bool,
}

/// The step that publishes a site.
pub struct SiteUpload<'a> {
    folder: &'a SiteFolder,
    former: DeployedSite,
    /// The files that have left the site, and stay for open tabs.
    retired: Vec<SiteFile>,
}

impl DeployedSite {
    pub async fn read(
        client: &Client,
        application: &Application,
        machines: &[Option<DeployedMachine>],
        list: &ApplicationList,
        verifies: bool,
    ) -> anyhow::Result<DeployedSite> {
        let mut deployed = DeployedSite { verifies, ..DeployedSite::default() };
        let Some(wanted) = application.bindings.site() else { return Ok(deployed) };
        let position = application.machines.iter().position(|it| it.name == wanted.machine);
        let is_kv = position.and_then(|at| machines[at].as_ref()).map(DeployedMachine::is_kv);
        anyhow::ensure!(
            is_kv != Some(false),
            "the site's files need the machine {}, which runs other code: give the site another `name`",
            wanted.machine
        );
        let Some(found) = list.bindings.iter().find(|it| it.part() == wanted.part()) else {
            return Ok(deployed);
        };
        (deployed.revision, deployed.site) = (found.revision, found.site.clone().unwrap_or_default());
        let (Some(content), Some(_)) = (&deployed.site.manifest, is_kv) else { return Ok(deployed) };
        let (kv, mut bytes) = (client.kv(&wanted.machine), Vec::new());
        for hash in &content.chunks {
            bytes.extend(kv.get(key_of(hash)).await?.unwrap_or_default().value);
        }
        if site::content_of(&bytes) == *content {
            let stored = stored_chunks(&kv, verifies).await?;
            deployed.manifest = SiteManifest::decode(&bytes[..])?;
            deployed.manifest.files.retain(|file| chunks_of(file).all(|hash| stored.contains(hash)));
        }
        Ok(deployed)
    }

    pub fn plan<'a>(&self, folder: &'a SiteFolder, list: &ApplicationList, plan: &mut DeployPlan<'a>) {
        let SiteFolder { binding, files, hidden, .. } = folder;
        let site = &folder.site;
        for (path, route) in &folder.shadowed {
            plan.refusals
                .push(format!("the route \"{route}\" would hide the site's file {path:?}: rename one"));
        }
        let mut details = self.file_changes(folder);
        details.extend(list_change("hosts", &self.site.hosts, &site.hosts));
        if self.manifest.not_found != folder.not_found {
            details.push(match &*folder.not_found {
                "" => "missing paths get no page".into(),
                page if site.fallback.is_empty() => format!("missing paths get {page:?} with the status 404"),
                page => format!("missing files get {page:?} with the status 404"),
            });
        }
        if self.revision > 0
            && *site != (Site { manifest: None, hosts: site.hosts.clone(), ..self.site.clone() })
        {
            details.push("new `fallback`, `immutable`, `headers` or `keep`".into());
        }
        if details.is_empty() {
            return;
        }
        refuse_missing(folder, plan);
        for other in list.bindings.iter().filter(|it| it.competes_with(binding)) {
            if !plan_removes(plan, other) {
                let other = other.part();
                plan.refusals
                    .push(format!("the {other} serves the same hosts: give each site its own `hosts`"));
            }
        }
        for SiteFile { path, content, .. } in &self.manifest.files {
            // A source map can change while its script stays the same.
            let is_cached = site::is_immutable(site, path)
                && site::is_immutable(&self.site, path)
                && !path.ends_with(".map");
            if is_cached && files.get(path).is_some_and(|new| Some(&new.content) != content.as_ref()) {
                plan.refusals.push(format!(
                    "the site's file {path:?} has changed, but browsers would keep the old one: rename it, \
                     or remove its folder from `immutable`"
                ));
            }
        }
        let retired = self.retired_files(folder, plan);
        let dotted = files.keys().filter(|path| path.split('/').any(is_hidden));
        details.extend(listed("published despite a first dot", dotted.map(String::as_str).collect()));
        details.extend(listed("left out", Vec::from_iter(hidden.iter().map(String::as_str))));
        let kept = format!("still served for up to {}", duration::shown(site.keep_ms));
        details.extend(listed(&kept, Vec::from_iter(retired.iter().map(|it| it.path.as_str()))));
        let upload = SiteUpload { folder, former: self.clone(), retired };
        plan.add("publish", "site", &binding.name, DeployAction::Publish(upload.into()))
            .replacing(self.revision)
            .details = details;
    }

    fn file_changes(&self, SiteFolder { files, .. }: &SiteFolder) -> Vec<String> {
        let is_current = |path: &str, new: &FolderFile| {
            site::find(&self.manifest, path).is_some_and(|it| {
                it.retired_ms == 0
                    && it.content.as_ref() == Some(&new.content)
                    && it.content_type == new.content_type
            })
        };
        let changed = Vec::from_iter(files.iter().filter(|(path, new)| !is_current(path, new)));
        let untyped = changed
            .iter()
            .filter(|(path, it)| it.content_type.is_empty() && site::type_by_name(path).is_none());
        let removed =
            self.manifest.files.iter().filter(|it| it.retired_ms == 0 && !files.contains_key(&it.path));
        let lines = [
            listed("new or changed", changed.iter().map(|(path, _)| path.as_str()).collect()),
            listed(
                "sent as bytes, unless `types` lists them",
                untyped.map(|(path, _)| path.as_str()).collect(),
            ),
            listed("removed", removed.map(|it| it.path.as_str()).collect()),
        ];
        lines.into_iter().flatten().collect()
    }

    /// The former files that open tabs may still load: the most recent ones, within the limits of a site.
    fn retired_files(&self, folder: &SiteFolder, plan: &mut DeployPlan) -> Vec<SiteFile> {
        let (mut files, now_ms) = (self.manifest.files.clone(), Clock::start().now().wall_ms);
        files.iter_mut().filter(|file| file.retired_ms == 0).for_each(|file| file.retired_ms = now_ms);
        files.retain(|it| {
            !folder.files.contains_key(&it.path)
                && !it.path.ends_with(".html")
                && it.path != LOGIN_PATH
                && site::is_served(&folder.site, it, now_ms)
        });
        files.sort_by_key(|file| Reverse(file.retired_ms));
        let (all, mut bytes) = (files.len(), 0);
        files.truncate(SITE_FILES_MAX);
        files.retain(|file| {
            bytes += file.content.as_ref().map_or(0, |content| content.bytes);
            bytes <= SITE_BYTES_MAX
        });
        if files.len() < all {
            plan.warnings.push(format!(
                "the site drops {} of its oldest former files early: it keeps {SITE_FILES_MAX}, with \
                 {SITE_BYTES_MAX} bytes",
                all - files.len()
            ));
        }
        files
    }
}

fn refuse_missing(SiteFolder { missing, hidden, .. }: &SiteFolder, plan: &mut DeployPlan) {
    for (path, page) in missing.iter().take(MISSING_SHOWN_MAX) {
        let remedy = match hidden.iter().find(|it| is_within(path, it)) {
            Some(hidden) => format!("{hidden:?} is hidden: list it in `include`"),
            None => "add the file, correct the build's base path, or list the path in `external`".into(),
        };
        plan.refusals.push(format!(
            "the page {page:?} names {:?}, which the site would lack: {remedy}",
            format!("/{path}")
        ));
    }
    if let Some(more @ 1..) = missing.len().checked_sub(MISSING_SHOWN_MAX) {
        plan.refusals.push(format!("pages name {more} more files that the site would lack"));
    }
}

impl SiteUpload<'_> {
    /// Without its manifest.
    pub fn binding(&self) -> Binding {
        Binding { site: Some(self.folder.site.clone()), ..self.folder.binding.clone() }
    }

    /// Publishes the site, and returns the nodes that cannot be reached.
    pub async fn apply(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        let SiteUpload { folder: SiteFolder { binding, files, not_found, site, .. }, former, retired } = self;
        let kv = &client.kv(&binding.machine);
        let claim = kv.put(CLAIM_KEY, "").await?;
        let stored = &stored_chunks(kv, former.verifies).await?;
        let uploads = Vec::from_iter(files.iter().map(|(path, file)| store_file(kv, stored, path, file)));
        let mut files: Vec<SiteFile> =
            stream::iter(uploads).buffer_unordered(REQUESTS_AT_A_TIME).try_collect().await?;
        files.extend_from_slice(retired);
        files.sort_by(|a, b| a.path.cmp(&b.path));
        let manifest = SiteManifest { files, not_found: not_found.clone() };
        let content = store(kv, &BTreeSet::new(), &manifest.encode_to_vec()).await?;
        let site = Some(Site { manifest: Some(content.clone()), ..site.clone() });
        let late_nodes = client
            .bind(BindingAction::Set(Binding { revision: former.revision, site, ..binding.clone() }))
            .await?;

        // Downloads, backups and late nodes may still use the former manifest.
        let mut used =
            BTreeSet::from_iter(manifest.files.iter().chain(&former.manifest.files).flat_map(chunks_of));
        used.extend(former.site.manifest.iter().chain([&content]).flat_map(|it| &it.chunks));
        let unused = Vec::from_iter(stored.iter().filter(|hash| !used.contains(hash)));
        let requests = Vec::from_iter(unused.chunks(REQUEST_DELETIONS_MAX).map(|hashes| {
            let deletions = hashes.iter().map(|hash| RequestOp::delete(key_of(hash)));
            kv.txn(TxnRequest::when([Compare::mod_revision_is(CLAIM_KEY, claim)]).then(deletions))
        }));
        stream::iter(requests).buffer_unordered(REQUESTS_AT_A_TIME).try_collect::<Vec<_>>().await?;
        kv.close().await?;
        Ok(late_nodes)
    }
}

async fn store_file(
    kv: &Kv,
    stored: &BTreeSet<String>,
    path: &str,
    FolderFile { bytes, content_type, .. }: &FolderFile,
) -> anyhow::Result<SiteFile> {
    let content = Some(store(kv, stored, bytes).await?);
    let mut file =
        SiteFile { path: path.into(), content, content_type: content_type.clone(), ..SiteFile::default() };
    let content_type = site::content_type(&file);
    let media_type = content_type.split(';').next().unwrap_or_default();
    if media_type.starts_with("text/") || COMPRESSED_TYPES.iter().any(|ending| media_type.ends_with(ending)) {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(bytes)?;
        let compressed = encoder.finish()?;
        if compressed.len() < bytes.len() {
            file.gzip = Some(store(kv, stored, &compressed).await?);
        }
    }
    Ok(file)
}

/// Writes the chunks that are not stored yet.
async fn store(kv: &Kv, stored: &BTreeSet<String>, bytes: &[u8]) -> anyhow::Result<SiteContent> {
    let content = site::content_of(bytes);
    for (hash, chunk) in content.chunks.iter().zip(bytes.chunks(CHUNK_BYTES)) {
        if !stored.contains(hash) {
            kv.put(key_of(hash), chunk).await?;
        }
    }
    Ok(content)
}

/// The hashes of the chunks in a machine.
async fn stored_chunks(kv: &Kv, verifies: bool) -> anyhow::Result<BTreeSet<String>> {
    let (key, range_end) = span(CHUNK_PREFIX, true);
    let request = RangeRequest { key, range_end, keys_only: !verifies, ..RangeRequest::default() };
    let (mut pages, mut hashes) = (KvPages::new(kv, request), BTreeSet::new());
    while let Some(page) = pages.next().await? {
        for chunk in page {
            let hash = String::from_utf8_lossy(&chunk.key[CHUNK_PREFIX.len()..]).into_owned();
            hashes.extend((!verifies || site::hash_of(&chunk.value) == hash).then_some(hash));
        }
    }
    Ok(hashes)
}

fn chunks_of(file: &SiteFile) -> impl Iterator<Item = &String> {
    file.content.iter().chain(&file.gzip).flat_map(|content| &content.chunks)
}

fn key_of(hash: &str) -> String {
    format!("{CHUNK_PREFIX}{hash}")
}

fn listed(title: &str, paths: Vec<&str>) -> Option<String> {
    (!paths.is_empty()).then(|| format!("{title}: {}", output::printable(shown("file", &paths).as_bytes())))
}
