//! Closes a node that other computers can reach: gives it certificates, and its cluster users.
//!
//! A node that has once used its cluster's authority keeps using it, also on loopback, because the other
//! nodes expect its certificate.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use futures_util::FutureExt;

use super::lifecycle::{self, NODE_NAME};
use super::{Global, Usage, output, tls};
use crate::access::{self, ROOT, UserRecord};
use crate::address;
use crate::config::{ConfigFile, Listen, TlsSettings, is_exposed, is_unspecified};
use crate::node::founding::DirectoryContents;
use crate::node::{Node, retry_until_available};
use crate::tls::{ClusterAuthority, TlsFiles};

/// The settings that decide how a node is protected.
pub struct Exposure<'s> {
    pub file: &'s ConfigFile,
    pub listen: &'s Listen,
    /// Further names for the node's certificate.
    pub hosts: &'s [String],
    pub data_dir: &'s Path,
    pub is_insecure: bool,
    pub is_new_standby: bool,
}

/// How a node is protected.
#[derive(Default)]
pub struct Protection {
    /// The operator's certificates, completed by the cluster's own.
    pub tls: TlsSettings,
    /// The certificate that an insecure node offers to clients that want TLS.
    pub optional_tls: Option<TlsFiles>,
    /// The certificate (DER) of the cluster's authority, if clients need it.
    pub authority: Option<Vec<u8>>,
    /// Whether the cluster needs users.
    pub needs_users: bool,
}

impl Exposure<'_> {
    /// Gets the cluster's authority if the node needs it, and makes the node's certificate.
    pub async fn protect(&self, global: &Global) -> anyhow::Result<Protection> {
        let own = &self.file.tls;
        let authority = ClusterAuthority::of(self.data_dir);
        let unprotected = self.unprotected_address();
        let lacks_own = own.cert.is_none() || own.peer_ca.is_none();

        let is_joining_closed =
            lacks_own && self.fetch_authority(&authority, unprotected.is_some(), global).await?;
        if self.is_new_standby {
            authority.create_if_missing()?;
        }
        if let Some(address) = unprotected
            && !authority.exists()
        {
            bail!(Usage(format!(
                "other computers can reach {address}, and this node has no certificate, because its cluster \
                 is open: start the node with --insecure. `statehouse cluster close --help` has the steps to \
                 close the cluster"
            )));
        }

        let uses_authority =
            lacks_own && (unprotected.is_some() || is_joining_closed || authority.is_in_use());
        let is_reachable = self.client_addresses().any(is_exposed);
        let needs_users = !self.is_insecure && own.client_ca.is_none() && (uses_authority || is_reachable);
        let mut protection = Protection { tls: own.clone(), needs_users, ..Protection::default() };
        if uses_authority {
            self.complete(&mut protection, &authority)?;
        }
        Ok(protection)
    }

    fn client_addresses(&self) -> impl Iterator<Item = &str> {
        let Listen { client, http, etcd, .. } = self.listen;
        let etcd = etcd.as_ref().map(|etcd| etcd.address.as_str());
        [Some(client.as_str()), http.as_deref(), etcd].into_iter().flatten()
    }

    /// An address beyond loopback for which the operator has given no certificate, unless the node is
    /// insecure.
    fn unprotected_address(&self) -> Option<&str> {
        if self.is_insecure {
            return None;
        }

        let own = &self.file.tls;
        let mut addresses = Vec::new();
        if own.cert.is_none() {
            addresses.extend(self.client_addresses());
        }
        if own.peer_ca.is_none() {
            addresses.extend(self.listen.peer.as_deref());
        }
        addresses.into_iter().find(|address| is_exposed(address))
    }

    /// Stores the authority of the cluster that the node joins, if the node needs it or its token names it.
    /// Returns whether the node joins with that authority.
    async fn fetch_authority(
        &self,
        authority: &ClusterAuthority,
        is_needed: bool,
        global: &Global,
    ) -> anyhow::Result<bool> {
        let has_node = DirectoryContents::of(self.data_dir)?.has_node;
        // A closed member must start whatever has become of the token with which it has joined.
        if self.file.join.is_empty() || (has_node && authority.is_in_use() && !self.is_insecure) {
            return Ok(false);
        }

        let expected = global.token_authority()?;
        if authority.exists() {
            let Some(expected) = expected else { return Ok(false) };
            ensure!(
                authority.certificates()?.contains(&expected),
                "the token carries another authority than this node has: use a token of this node's cluster. \
                 If the node has the wrong authority, delete {}",
                self.data_dir.join("tls").display()
            );
            return Ok(true);
        }

        let has_credentials =
            global.token()?.is_some() || global.user.is_some() || global.client_cert.is_some();
        if expected.is_none() && !(is_needed && has_credentials) {
            ensure!(
                has_node || !is_needed,
                Usage(
                    "a node that listens beyond loopback needs a token to join: set STATEHOUSE_TOKEN to the \
                     contents of the file `admin-token` in a member's data directory. To join an open \
                     cluster, add --insecure"
                        .into()
                )
            );
            return Ok(false);
        }

        let client = tls::joining_client(&self.file.join, &self.file.tls, global)?;
        let fetched = retry_until_available(|| client.authority().boxed()).await;
        let fetched = fetched.context("cannot get the cluster's authority from the nodes of --join")?;
        authority.store(&fetched.certificate, &fetched.key)?;
        Ok(true)
    }

    /// Makes the node's certificate, and uses it on the ports for which the operator has given none.
    fn complete(&self, protection: &mut Protection, authority: &ClusterAuthority) -> anyhow::Result<()> {
        let made = authority.issue(self.file.name.as_deref().unwrap_or(NODE_NAME), &self.names())?;
        let tls = &mut protection.tls;

        if tls.peer_ca.is_none() && tls.peer_cert.is_none() && tls.peer_key.is_none() {
            tls.peer_ca = Some(made.authority);
            tls.peer_cert = Some(made.certificate.clone());
            tls.peer_key = Some(made.key.clone());
        }

        if tls.cert.is_none() && tls.key.is_none() {
            protection.authority = authority.certificates()?.into_iter().next();
            let certificate = Some(made.certificate);
            let key = Some(made.key);
            if self.is_insecure && tls.client_ca.is_none() {
                protection.optional_tls = Some(TlsFiles { certificate, key, authorities: Vec::new() });
            } else {
                tls.cert = certificate;
                tls.key = key;
            }
        }
        Ok(())
    }

    /// The hosts at which others reach the node.
    fn names(&self) -> Vec<String> {
        let urls = self.listen.etcd_advertise.iter().filter_map(|url| url.split_once("://"));
        let addresses = self.client_addresses().chain(self.listen.peer.as_deref());
        let mut names: Vec<String> = addresses
            .chain(urls.map(|(_, address)| address))
            .filter(|address| !is_unspecified(address))
            .map(address::host)
            .chain(self.listen.advertise.as_deref())
            .chain(self.hosts.iter().map(String::as_str).filter(|host| *host != "*"))
            .chain(["localhost", "127.0.0.1", "::1"])
            .map(|host| host.trim_matches(['[', ']']).to_owned())
            .collect();
        names.sort();
        names.dedup();
        names
    }
}

/// Gives a cluster of one node its first user, `root`, unless it has users.
///
/// Other nodes may still serve clients without a token, so a larger cluster is left to its operator. A
/// standby has the users of the cluster that it follows. Without users, either serves only its own computer.
pub async fn enable_users(node: &Node) -> anyhow::Result<()> {
    if node.has_rules() {
        return Ok(());
    }
    if node.members().len() > 1 || node.is_standby() {
        tracing::warn!(
            "the cluster has no users, so this node serves only its own computer: see `statehouse auth \
             enable`"
        );
        return Ok(());
    }

    let root = UserRecord { name: ROOT.into(), ..UserRecord::default() };
    node.change_rules(access::enable(Some(root))).await.context("cannot enable the cluster's users")?;
    Ok(())
}

/// Lets the node of a data directory use a cluster's own authority from its next start on.
pub fn begin(data_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        !DirectoryContents::of(data_dir)?.is_empty(),
        "{} is not the data directory of a node: give that of a member, or run `statehouse init` first",
        data_dir.display()
    );
    lifecycle::prepare_for(data_dir)?;

    let authority = ClusterAuthority::of(data_dir);
    authority.create_if_missing()?;
    if !authority.is_in_use() {
        // Each start makes the certificate again, with the node's names.
        authority.issue(NODE_NAME, &[])?;
    }
    output::notice("the node has an authority: start or restart it");
    Ok(())
}
