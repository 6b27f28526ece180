//! Makes a data directory part of a cluster: begins a new one, or joins one through another node.
//!
//! Promises: the node's id is durable before the cluster learns of it, so that a crash in between leaves one
//! node and not two; nothing is opened before the cluster has admitted the node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::founding;
use crate::catalog::FOUNDER;
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, NodeId};
use crate::messages::{JoinRequest, JoinResponse};
use crate::net::{Net, NetConfig, PeerHandler};
use crate::node::background;
use crate::node::config::{Join, NodeConfig};
use crate::storage::directory::{Contact, Directory, Identity};
use crate::time::{self, Clock};

/// How long to wait for the node given to --join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a node that answers but is busy, for example compiling its first machine.
const BUSY_WAIT: Duration = Duration::from_secs(900);

/// Pause between two attempts to reach the node given to --join.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for checking the node given to --join, if this one has joined already.
const GLANCE: Duration = Duration::from_secs(1);

/// A data directory that belongs to a cluster, and the peer connections, if the node has any.
pub struct Joined {
    pub directory: Directory,
    pub net: Option<Arc<Net>>,
}

/// Locks the data directory, begins or joins a cluster if it belongs to none yet, and starts the peer
/// connections. With an `unfinished` mark, the directory must be new, and gets that mark before any data.
pub async fn enter(
    config: &NodeConfig,
    peer_handler: Arc<dyn PeerHandler>,
    unfinished: Option<&str>,
    is_insecure: bool,
) -> Result<Joined, Error> {
    let (root, name) = (config.data_dir.clone(), config.name.clone());
    let open = move || Directory::open(&root, &name);
    let mut directory = background::blocking("opening the data directory", open).await??;
    directory.check_finished()?;
    if let Some(why) = unfinished {
        if directory.identity().is_some() {
            let path = config.data_dir.display();
            return Err(Error::FailedPrecondition(format!(
                "{path} has the data of a node: give an empty directory"
            )));
        }
        directory.mark_unfinished(why)?;
    }
    if directory.identity().is_none() {
        directory.establish(new_identity(config).await?)?;
    }
    let identity =
        directory.identity().cloned().ok_or_else(|| Fault::new("the data directory has no identity"))?;
    let record_start = move || directory.begin_run(time::seed()).map(|age| (directory, age));
    let (mut directory, age) =
        background::blocking("recording the start in the data directory", record_start).await??;
    let net = match &config.peer {
        Some(peer) => {
            let listen = NetConfig {
                advertise: peer.advertise.clone(),
                tls: config.peer_tls.clone(),
                peer_names: config.peer_names.clone(),
                age: age.count,
                life: age.life,
                ..NetConfig::new(identity.cluster, NodeId(identity.node), &peer.listen)
            };
            // Certificates of the operator's own stay mandatory, so that an open port for clients does not
            // open a peer port that was closed.
            let own_directory = config.data_dir.join("tls");
            let mut authorities = config.peer_tls.iter().flat_map(|files| &files.authorities);
            let is_insecure = is_insecure && authorities.all(|path| path.starts_with(&own_directory));
            Some(Arc::new(Net::start_with(listen, peer_handler, is_insecure).await?))
        }
        None => None,
    };
    let entered = match identity.replica {
        0 => introduce(config, &mut directory, identity, net.as_deref()).await,
        _ => check_named(config, &identity).await,
    };
    if let (Err(_), Some(net)) = (&entered, &net) {
        net.shutdown().await;
    }
    entered?;
    Ok(Joined { directory, net })
}

/// Draws a new identity: in a new cluster, or in one that has yet to admit the node.
async fn new_identity(config: &NodeConfig) -> Result<Identity, Error> {
    let (cluster, replica) = match &config.join {
        Some(_) if config.bootstrap => {
            let text = "begin a new cluster or join one: `bootstrap` and `join` exclude each other";
            return Err(Error::Invalid(text.into()));
        }
        Some(introducer) => (cluster_of(introducer).await?, 0),
        None if config.bootstrap => (time::seed(), FOUNDER.0),
        None => return Err(founding::not_founded(&config.data_dir)),
    };
    let (node, name) = (time::seed(), config.name.clone());
    Ok(Identity { node, name, cluster, replica, contacts: Vec::new() })
}

async fn cluster_of(introducer: &Join) -> Result<u64, Error> {
    retry_until_available(|| introducer.0.cluster()).await
}

/// Repeats a request for a while if it is unavailable: the nodes of a cluster are often started together.
pub async fn retry_until_available<'i, T>(
    mut ask: impl FnMut() -> BoxFuture<'i, Result<T, Error>>,
) -> Result<T, Error> {
    let clock = Clock::start();
    loop {
        let answer = ask().await;
        let waited = Duration::from_nanos(clock.elapsed_ns());
        let why = match answer {
            Err(Error::Unavailable(why)) if waited < JOIN_TIMEOUT => why,
            Err(Error::Overloaded(why)) if waited < BUSY_WAIT => why,
            answer => return answer,
        };
        tracing::info!(why, "waiting for the node to join");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn introduce(
    config: &NodeConfig,
    directory: &mut Directory,
    identity: Identity,
    net: Option<&Net>,
) -> Result<(), Error> {
    let introducer = config.join.as_ref().ok_or_else(|| {
        Error::FailedPrecondition(format!(
            "the data directory {} belongs to a node that its cluster has not admitted yet: start it with \
             --join and the client address of a node of the cluster",
            config.data_dir.display()
        ))
    })?;
    let net = net.ok_or_else(|| {
        Error::Invalid(
            "a node that does not listen for other nodes cannot join a cluster: set `listen.peer`".into(),
        )
    })?;
    check_same(config, &identity, cluster_of(introducer).await?)?;
    let introduction = introduction(config, NodeId(identity.node), Some(net));
    let JoinResponse { replica, contacts } =
        retry_until_available(|| introducer.0.introduce(introduction.clone())).await?;
    let contacts = contacts.into_iter().map(|contact| Contact {
        node: contact.node.0,
        replica: contact.replica.0,
        peer_address: contact.peer_address,
    });
    directory.complete(Identity { replica: replica.0, contacts: contacts.collect(), ..identity })?;
    Ok(())
}

/// Checks the cluster of the node given to --join. A node that has joined already does not need it. But if it
/// can be reached, it must be of the same cluster, because that is the one that the operator means.
async fn check_named(config: &NodeConfig, identity: &Identity) -> Result<(), Error> {
    let Some(introducer) = &config.join else { return Ok(()) };
    match tokio::time::timeout(GLANCE, introducer.0.cluster()).await {
        Ok(Ok(cluster)) => check_same(config, identity, cluster),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

fn check_same(config: &NodeConfig, identity: &Identity, cluster: u64) -> Result<(), Error> {
    if cluster == identity.cluster {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "the data directory {} belongs to the cluster {:016x}, and the node given to --join to \
         {cluster:016x}: join its own cluster, or give this node {}another --data-dir",
        config.data_dir.display(),
        identity.cluster,
        if identity.replica == 0 { "an emptied directory (it has no data yet) or " } else { "" }
    )))
}

/// The request with which this node joins its cluster, or updates its addresses there.
pub fn introduction(config: &NodeConfig, node: NodeId, net: Option<&Net>) -> JoinRequest {
    JoinRequest {
        node,
        name: config.name.clone(),
        peer_address: net.map(|net| net.advertised().to_owned()).unwrap_or_default(),
        client_address: config.client_address.clone(),
        etcd_address: config.etcd_address.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        newest_version: ClusterVersion::NEWEST.0,
    }
}
