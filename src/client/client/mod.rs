//! The client of nodes over the network. [`Client`] states which requests are retried.

mod applications;
#[cfg(feature = "server")]
mod backups;
#[cfg(feature = "server")]
mod balancing;
mod calls;
mod credentials;
mod end_users;
mod idempotent;
mod interface;
mod issuers;
mod kv;
mod leader_cache;
mod lease_keep_alive;
mod leases;
mod live;
mod members;
mod outboxes;
mod peer;
mod probe;
mod progress;
mod rehearsals;
mod replays;
mod retries;
mod session;
mod shared_stream;
mod stream;
mod tables;
mod upload;
mod users;
mod versions;
mod watch;

#[cfg(test)]
mod ambiguity_tests;
#[cfg(test)]
#[cfg(feature = "server")]
mod proxy_tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use tonic::{Code, Request, Response, Status};

use self::credentials::{Connection, Credentials};
pub use self::kv::{Kv, KvPages, KvWatch, LockGuard};
pub use self::kv::{KvError, LOCK_TTL_MS, LockTicket, revision_of, span};
use self::leader_cache::Leaders;
pub use self::lease_keep_alive::KeptLease;
pub use self::leases::{KeepAliveAnswers, KeepAliveSender};
pub use self::live::{LiveQueries, LiveQuery};
pub use self::peer::{Dialer, Peer};
pub use self::session::{AutoSession, Session, SessionOptions};
pub use self::stream::{ApplyAnswers, ApplySender, QueryAnswers, QuerySender};
pub use self::watch::ClientWatch;
use crate::access;
use crate::error::Error;
use crate::id::{Digest, Index};
use crate::machine::settings::Settings;
use crate::messages::{Applied, Consistency, Explanation, MachineInfo, ModuleInfo, QueryResponse, Verified};
pub use crate::proto::convert::RemoteStatus;
use crate::proto::status::{self, ANSWER_BYTES_MAX};
use crate::proto::v1::commands_client::CommandsClient;
use crate::proto::v1::machines_client::MachinesClient;
use crate::proto::v1::modules_client::ModulesClient;
use crate::proto::v1::nodes_client::NodesClient;
use crate::proto::{LEADER, convert, v1};
use crate::thread_safe::thread_safe;
use crate::tls::TlsFiles;
use crate::trace::{self, TraceContext};

/// Time limit for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Default time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit of a request that waits for compilations: first on one node, then on the others.
const COMPILE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Time limit of a reseeding: a node allows an hour for the snapshot, and ten minutes to install it.
const RESEED_TIMEOUT: Duration = Duration::from_secs(4_200);
/// Flow-control window of an answer: bytes that a node may send before the client reads them.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of all answers on a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// A client of one or more nodes. Clones share their connections.
///
/// A client has one or more addresses and uses the first that answers. A request that was certainly not
/// carried out is retried at the next address: the connection failed, or ended before the request was sent,
/// or the node refused the request, as a stopping one does. A command that may have been carried out is not
/// retried, and ends with [`Error::Unknown`], unless it belongs to a [`Session`] or has an idempotency key
/// ([`Client::apply_idempotent`]), which make retries safe. Reads are retried in both cases.
///
/// Share one client among tasks: while it is busy, its commands and queries travel on a common stream, which
/// costs a fraction of separate requests. No call waits for another.
///
/// [`Client::kv`] returns a handle for a key-value machine, and [`Client::auto_session`] sends commands to
/// any machine exactly once.
///
#[cfg_attr(not(doctest), doc = include_str!("../doc_examples/client.md"))]
#[derive(Clone)]
pub struct Client {
    nodes: Arc<Nodes>,
    credentials: Credentials,
    timeout: Duration,
    trace: Option<TraceContext>,
    /// None: commands go to the nodes that the client was given, whichever leads.
    leaders: Option<Arc<Leaders>>,
}

thread_safe!(Client: nodes, credentials, timeout, trace, leaders);

/// The nodes that a client knows.
#[derive(Default)]
struct Nodes {
    nodes: Vec<Peer>,
    /// The addresses and files as the program has given them.
    addresses: Vec<String>,
    files: TlsFiles,
    /// Position of the node that answered last.
    current: AtomicUsize,
    /// Whether the next request is the first of a client that looks for a node that answers.
    wants_probe: AtomicBool,
}

/// Whether a request that may have been carried out may be sent again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryPolicy {
    /// It may: it changes nothing, or a repetition does no harm.
    Always,
    /// Like `Always`, for a change: the error says if one of the nodes may have made it.
    Idempotent,
    /// It must not: only a request that was certainly not carried out is sent again.
    IfNotDone,
}

impl Client {
    /// Creates a client of the nodes at `addresses` (`host:port`, or `https://host:port` for nodes with a
    /// certificate from an authority that this system trusts), and waits until one of them answers.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example() -> Result<(), statehouse::Error> {
    /// let client = statehouse::Client::connect(["10.0.0.1:7070", "10.0.0.2:7070"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for an invalid address, `Unavailable` if no node answers.
    pub async fn connect(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client, Error> {
        let client = Client::new(addresses)?;
        client.status().await?;
        Ok(client)
    }

    /// Creates a client that connects with its first request.
    ///
    /// # Errors
    /// `Invalid` for an invalid address. Must be called within a tokio runtime.
    pub fn new(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client, Error> {
        Client::secure(addresses, TlsFiles::default())
    }

    /// Creates a client that uses TLS with these files, and connects with its first request. Addresses with
    /// `http://` connect without TLS. Changed files are reloaded for the next connection.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example() -> Result<(), statehouse::Error> {
    /// use statehouse::{Client, TlsFiles};
    ///
    /// let tls = TlsFiles { authorities: vec!["ca.pem".into()], ..TlsFiles::default() };
    /// let client = Client::secure(["a.example.com:7070"], tls)?.with_password("ann", "correct horse");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for an invalid address, or a file that cannot be used. Must be called within a tokio
    /// runtime.
    pub fn secure(
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
        tls: TlsFiles,
    ) -> Result<Client, Error> {
        let addresses = addresses.into_iter().map(|address| address.as_ref().to_owned()).collect();
        Ok(Client {
            nodes: Arc::new(Dialer::new(tls).nodes(addresses)?),
            credentials: Credentials::default(),
            timeout: TIMEOUT,
            trace: None,
            leaders: None,
        })
    }

    /// Connects with TLS to the nodes of the authority that `token` carries, without sending the token.
    /// Changes nothing if the token has no authority, or the client has files of authorities.
    #[doc(hidden)]
    pub fn with_authority_of(self, token: &str) -> Result<Client, Error> {
        let Some(authority) = access::authority_of(token)? else { return Ok(self) };
        if !self.nodes.files.authorities.is_empty() {
            return Ok(self);
        }

        let dialer = Dialer::trusting(&authority, self.nodes.files.clone())?;
        let client = Client { nodes: Arc::new(dialer.nodes(self.nodes.addresses.clone())?), ..self };
        Ok(if client.leaders.is_some() { client.with_leader_hints() } else { client })
    }

    /// Makes the client's requests part of a trace, which nodes continue. Requests on streams are not traced.
    pub fn with_trace(self, trace: TraceContext) -> Client {
        Client { trace: Some(trace), ..self }
    }

    /// Changes the time limit of each request (30 seconds by default; uploads and reseedings have their own).
    pub fn with_timeout(self, timeout: Duration) -> Client {
        Client { timeout, ..self }
    }

    /// Makes the client send commands directly to the leader of their machine, once an answer has named it,
    /// instead of through another node. Use it where the nodes' client addresses can be reached from here. An
    /// address that cannot be reached is avoided, and the nodes that the client was given forward the
    /// commands. Those of [`apply_stream`](Client::apply_stream) still go to one node.
    pub fn with_leader_hints(self) -> Client {
        Client { leaders: Some(Arc::new(Leaders::new(self.nodes.nodes[0].tls.clone()))), ..self }
    }

    /// Sends one command to a machine and waits until it is durable and applied.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// use statehouse::Outcome;
    ///
    /// match client.apply("sum", "2").await?.outcome {
    ///     Outcome::Ok(sum) => println!("the sum is {}", sum.escape_ascii()),
    ///     Outcome::Refused(refusal) => println!("the machine refused: {}", refusal.message),
    ///     Outcome::Host(code) => println!("the host ended the command: {code:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Unknown` and `DeadlineExceeded`: it may have been applied. All others: it was not.
    pub async fn apply(&self, machine: &str, command: impl Into<Bytes>) -> Result<Applied, Error> {
        Ok(self.apply_explained(machine, command, None).await?.0)
    }

    async fn apply_message(&self, message: v1::ApplyRequest) -> Result<v1::ApplyResponse, Error> {
        let leader = self.leaders.as_ref().and_then(|leaders| leaders.of(&message.machine));
        let client = self.keeping_claims();
        let attempt = |peer| client.apply_at(peer, &message);
        let (answer, leader) = client.call_first(leader.as_deref(), RetryPolicy::IfNotDone, attempt).await?;
        if let (Some(leaders), Some(address)) = (&self.leaders, leader) {
            leaders.set_leader(&message.machine, &address);
        }
        Ok(answer)
    }

    /// Sends a command to one node. Also returns the address of the machine's leader, if that is another.
    async fn apply_at(
        &self,
        peer: &Peer,
        message: &v1::ApplyRequest,
    ) -> Result<(v1::ApplyResponse, Option<String>), Error> {
        let v1::ApplyRequest { machine, command, numbered, idempotency_key } = message.clone();
        let name_leader = self.leaders.is_some();
        let streamed = v1::ApplyStreamRequest {
            machine,
            command,
            numbered,
            idempotency_key,
            name_leader,
            ..Default::default()
        };
        if let Some(result) = peer.commands.call(self, peer, streamed).await {
            return result;
        }
        // Boxed, so that the futures of calls on the stream stay small.
        let answer = Box::pin(self.commands(peer).apply(self.request(message.clone()))).await;
        let answer = answer.map_err(|status| match status.code() {
            // Nodes of all releases know this call.
            Code::Unimplemented => status::foreign(&status, &peer.address),
            _ => peer.error(&status),
        })?;
        let leader = answer.metadata().get(LEADER).and_then(|text| text.to_str().ok()).map(str::to_owned);
        Ok((answer.into_inner(), leader))
    }

    /// Sends a query to a machine.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// let response = client.query("sum", "", statehouse::Consistency::Linearizable).await?;
    /// println!("{:?} at revision {}", response.outcome, response.revision);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Guest` if the guest failed; network errors.
    pub async fn query(
        &self,
        machine: &str,
        request: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let message = query_message(machine, request.into(), consistency);
        self.call_first(None, RetryPolicy::Always, |peer| self.query_at(peer, &message)).await?.try_into()
    }

    /// Sends a query to one node.
    async fn query_at(&self, peer: &Peer, message: &v1::QueryRequest) -> Result<v1::QueryResponse, Error> {
        let streamed = v1::QueryStreamRequest { id: 0, query: Some(message.clone()) };
        if let Some(result) = peer.queries.call(self, peer, streamed).await {
            return result;
        }
        let answer = Box::pin(self.commands(peer).query(self.request(message.clone()))).await;
        answer.map(Response::into_inner).map_err(|status| peer.error(&status))
    }

    fn commands(&self, peer: &Peer) -> CommandsClient<Connection> {
        CommandsClient::new(self.connection(peer)).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Creates a machine that runs `module`: a digest, or `builtin:kv`.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// client.create_machine("jobs", "builtin:kv", "").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NotFound` (the module), `AlreadyExists`, `Invalid` if the guest refuses its configuration.
    pub async fn create_machine(
        &self,
        name: &str,
        module: &str,
        configuration: impl Into<Bytes>,
    ) -> Result<MachineInfo, Error> {
        self.create_replicated(name, module, configuration, 0).await
    }

    /// Creates a machine with a number of replicas, 1 to 7; 0: three. It has fewer while there are fewer
    /// nodes.
    ///
    /// # Errors
    /// Those of [`create_machine`](Client::create_machine).
    pub async fn create_replicated(
        &self,
        name: &str,
        module: &str,
        configuration: impl Into<Bytes>,
        replicas: u32,
    ) -> Result<MachineInfo, Error> {
        self.create_settled(name, module, configuration, replicas, None).await
    }

    /// Creates a machine with a number of replicas, and with other settings than the defaults.
    ///
    /// # Errors
    /// Those of [`create_machine`](Client::create_machine); `Invalid` for a setting over its bound.
    pub async fn create_settled(
        &self,
        name: &str,
        module: &str,
        configuration: impl Into<Bytes>,
        replicas: u32,
        settings: Option<Settings>,
    ) -> Result<MachineInfo, Error> {
        let message = v1::CreateMachineRequest {
            name: name.into(),
            module: module.into(),
            configuration: configuration.into(),
            replicas,
            settings: settings.map(Into::into),
        };
        let call = |channel, message| async move { MachinesClient::new(channel).create(message).await };
        self.waiting_for_compilers().call(RetryPolicy::IfNotDone, message, call).await?.try_into()
    }

    /// This client with a time limit in which nodes can compile a module.
    fn waiting_for_compilers(&self) -> Client {
        self.clone().with_timeout(self.timeout.max(COMPILE_TIMEOUT))
    }

    /// Upgrades a machine to another module, named by its digest or as `builtin:kv`. The new component
    /// receives `argument`, and its answer is returned. If it refuses or fails, the machine keeps its present
    /// module.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # use statehouse::{Client, Digest};
    /// # async fn example(client: Client, digest: Digest) -> Result<(), statehouse::Error> {
    /// let (machine, answer) = client.upgrade_machine("sum", &digest.to_string(), "").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if the module is of another world, or refuses; `Guest` if it fails;
    /// `FailedPrecondition` if it would break the clients of a typed machine, or lose data; `Unknown`: it may
    /// have been done, which the machine's module shows.
    pub async fn upgrade_machine(
        &self,
        name: &str,
        module: &str,
        argument: impl Into<Bytes>,
    ) -> Result<(MachineInfo, Bytes), Error> {
        self.upgrade(name, module, argument.into(), false).await
    }

    /// Like [`upgrade_machine`](Client::upgrade_machine), also if the new interface breaks the machine's
    /// clients.
    pub async fn force_upgrade_machine(
        &self,
        name: &str,
        module: &str,
        argument: impl Into<Bytes>,
    ) -> Result<(MachineInfo, Bytes), Error> {
        self.upgrade(name, module, argument.into(), true).await
    }

    async fn upgrade(
        &self,
        name: &str,
        module: &str,
        argument: Bytes,
        force: bool,
    ) -> Result<(MachineInfo, Bytes), Error> {
        let (name, module) = (name.into(), module.into());
        let message = v1::UpgradeMachineRequest { name, module, argument, force, ..Default::default() };
        let upgraded = self.send_upgrade(message, false).await?;
        let machine = upgraded.machine.ok_or_else(|| Error::Unknown("an answer without a machine".into()))?;
        Ok((machine.try_into()?, upgraded.answer))
    }

    /// Changes the settings of a machine that `change` contains. A zero resets a setting to its default.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), statehouse::Error> {
    /// let change = statehouse::Settings { command_rate: Some(1_000), ..Default::default() };
    /// client.configure_machine("jobs", change).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a setting over its bound.
    pub async fn configure_machine(&self, name: &str, change: Settings) -> Result<MachineInfo, Error> {
        let message = v1::ConfigureMachineRequest { name: name.into(), settings: Some(change.into()) };
        let call = |channel, message| async move { MachinesClient::new(channel).configure(message).await };
        // Safe to repeat.
        self.call(RetryPolicy::Idempotent, message, call).await?.try_into()
    }

    /// All machines, by name.
    ///
    /// # Errors
    /// Network errors.
    pub async fn machines(&self) -> Result<Vec<MachineInfo>, Error> {
        let read_page = |after| async move {
            let call = |channel, message| async move {
                MachinesClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX).list(message).await
            };
            let page =
                self.call(RetryPolicy::Always, v1::ListMachinesRequest { limit: 0, after }, call).await?;
            let machines: Result<Vec<_>, Error> =
                page.machines.into_iter().map(MachineInfo::try_from).collect();
            Ok((machines?, page.more))
        };
        all_pages(read_page, |machine: &MachineInfo| machine.name.clone()).await
    }

    /// One machine.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn machine(&self, name: &str) -> Result<MachineInfo, Error> {
        self.machine_message(name).await?.try_into()
    }

    /// Makes the leader write its state hash to the machine's log, and returns how each replica compares with
    /// it.
    ///
    /// # Errors
    /// `NotFound`; `Unavailable` without a leader.
    pub async fn verify_machine(&self, name: &str) -> Result<Verified, Error> {
        let message = v1::VerifyMachineRequest { name: name.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).verify(message).await };
        self.waiting_for_compilers().call(RetryPolicy::Always, message, call).await?.try_into()
    }

    /// Replaces the state of a machine's replica on a node, given by name or id, with the leader's, and waits
    /// until the replica serves again. Returns the index up to which it has then applied the log. A large
    /// machine takes longer than other requests, so their time limit does not apply.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if there is no such replica, or it leads, or is the only one, or if
    /// the vote on the leader's hash is tied.
    pub async fn reseed_machine(&self, name: &str, node: &str) -> Result<Index, Error> {
        let message = v1::ReseedMachineRequest { name: name.into(), node: node.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).reseed(message).await };
        let long_client = self.clone().with_timeout(RESEED_TIMEOUT);
        Ok(Index(long_client.call(RetryPolicy::Always, message, call).await?.applied_index))
    }

    /// Decides a tie against a machine's replica on a node, and reseeds that replica.
    #[doc(hidden)]
    pub async fn break_tie(&self, name: &str, node: &str) -> Result<Index, Error> {
        let message = v1::ReseedMachineRequest { name: name.into(), node: node.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).break_tie(message).await };
        let long_client = self.clone().with_timeout(RESEED_TIMEOUT);
        Ok(Index(long_client.call(RetryPolicy::Always, message, call).await?.applied_index))
    }

    /// Has every replica of a machine check its checksums. Returns the problems by the ids of their nodes.
    #[doc(hidden)]
    pub async fn scrub_machine(&self, name: &str) -> Result<v1::ScrubMachineResponse, Error> {
        let message = v1::ScrubMachineRequest { name: name.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).scrub(message).await };
        self.clone().with_timeout(RESEED_TIMEOUT).call(RetryPolicy::Always, message, call).await
    }

    /// Sets the time of a machine that is in the future back to the cluster's, or only describes that.
    #[doc(hidden)]
    pub async fn rewind_machine(
        &self,
        name: &str,
        dry_run: bool,
    ) -> Result<v1::RewindMachineResponse, Error> {
        let message = v1::RewindMachineRequest { name: name.into(), dry_run };
        let call = |channel, message| async move { MachinesClient::new(channel).rewind(message).await };
        self.call(RetryPolicy::Always, message, call).await
    }

    /// Explains why a machine's replica on a node, given by name or id, has halted, and where it diverged
    /// from the others.
    ///
    /// # Errors
    /// `NotFound`; `FailedPrecondition` if there is no such replica, or it is not halted.
    pub async fn explain_machine(&self, name: &str, node: &str) -> Result<Explanation, Error> {
        let message = v1::ExplainMachineRequest { name: name.into(), node: node.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).explain(message).await };
        self.call(RetryPolicy::Always, message, call).await?.try_into()
    }

    /// Deletes a machine with its state and history.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn delete_machine(&self, name: &str) -> Result<(), Error> {
        let message = v1::DeleteMachineRequest { name: name.into() };
        let call = |channel, message| async move { MachinesClient::new(channel).delete(message).await };
        self.call(RetryPolicy::IfNotDone, message, call).await.map(drop)
    }

    /// All modules, by digest.
    ///
    /// # Errors
    /// Network errors.
    pub async fn modules(&self) -> Result<Vec<ModuleInfo>, Error> {
        let read_page = |after| async move {
            let call = |channel, message| async move {
                ModulesClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX).list(message).await
            };
            let page =
                self.call(RetryPolicy::Always, v1::ListModulesRequest { limit: 0, after }, call).await?;
            let modules: Result<Vec<_>, Error> = page.modules.into_iter().map(ModuleInfo::try_from).collect();
            Ok((modules?, page.more))
        };
        all_pages(read_page, |module: &ModuleInfo| module.digest.to_string()).await
    }

    /// One module.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn module(&self, digest: Digest) -> Result<ModuleInfo, Error> {
        let message = v1::GetModuleRequest { digest: digest.to_string() };
        let call = |channel, message| async move { ModulesClient::new(channel).get(message).await };
        self.call(RetryPolicy::Always, message, call).await?.try_into()
    }

    /// The status of the node that answers.
    ///
    /// # Errors
    /// Network errors.
    pub async fn status(&self) -> Result<RemoteStatus, Error> {
        let call = |channel, message| async move { NodesClient::new(channel).status(message).await };
        Ok(self.call(RetryPolicy::Always, v1::StatusRequest {}, call).await?.into())
    }

    /// Sends `message` with `call` to the nodes in turn, beginning with the one that answered last.
    async fn call<M, A, F>(
        &self,
        again: RetryPolicy,
        message: M,
        call: impl Fn(Connection, Request<M>) -> F,
    ) -> Result<A, Error>
    where
        M: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let attempt = |peer| {
            let answer = call(self.connection(peer), self.request(message.clone()));
            answer.map_ok_or_else(|status| Err(peer.error(&status)), |answer| Ok(answer.into_inner()))
        };
        self.call_first(None, again, attempt).await
    }

    /// Makes an `attempt` at `leader`, if there is one, and then at the nodes in turn. If the client's token
    /// was revoked, it logs in again.
    async fn call_first<'a, A, F>(
        &'a self,
        leader: Option<&'a Peer>,
        again: RetryPolicy,
        attempt: impl Fn(&'a Peer) -> F,
    ) -> Result<A, Error>
    where
        F: Future<Output = Result<A, Error>>,
    {
        self.with_login(|| self.call_in_turn(leader, again, &attempt)).await
    }

    async fn call_in_turn<'a, A, F>(
        &'a self,
        leader: Option<&'a Peer>,
        again: RetryPolicy,
        attempt: &impl Fn(&'a Peer) -> F,
    ) -> Result<A, Error>
    where
        F: Future<Output = Result<A, Error>>,
    {
        if let Some(probe) = self.probe(again) {
            probe.await;
        }
        let mut failures = Failures::default();
        let leader = leader.into_iter().map(|peer| (None, peer));
        let in_turn = self.nodes.in_turn().map(|(number, peer)| (Some(number), peer));
        for (number, peer) in leader.chain(in_turn) {
            match attempt(peer).await {
                Ok(answer) => {
                    if let Some(number) = number {
                        self.nodes.current.store(number, Ordering::Relaxed);
                    }
                    return Ok(answer);
                }
                Err(error) => {
                    if gives_no_answer(&error) {
                        self.avoid(number, peer);
                    }
                    failures.add(again, error)?;
                }
            }
        }
        Err(failures.end())
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        if let Some(trace) = self.trace {
            let text = trace.to_string().parse().expect("a trace context is hexadecimal digits");
            request.metadata_mut().insert(trace::HEADER, text);
        }
        request
    }

    /// Avoids a node that gave no answer: one that the client was given (`number`), or a leader.
    fn avoid(&self, number: Option<usize>, peer: &Peer) {
        match (number, &self.leaders) {
            (Some(number), _) => self.nodes.avoid(number),
            (None, Some(leaders)) => leaders.mark_unreachable(&peer.address),
            (None, None) => {}
        }
    }
}

impl Nodes {
    /// All nodes once, from the current one on.
    fn in_turn(&self) -> impl Iterator<Item = (usize, &Peer)> {
        let first = self.current.load(Ordering::Relaxed);
        let count = self.nodes.len();
        (first..first + count).map(move |number| (number % count, &self.nodes[number % count]))
    }

    /// Makes the next request begin with another node than this one, which gave no answer. Otherwise, a
    /// client would stay with a node that is cut off from the others.
    fn avoid(&self, number: usize) {
        let next = (number + 1) % self.nodes.len();
        // Another request may have found a better one meanwhile.
        let _ = self.current.compare_exchange(number, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn current(&self) -> &Peer {
        &self.nodes[self.current.load(Ordering::Relaxed)]
    }
}

/// Whether an error says that the node is unreliable at the moment.
fn gives_no_answer(error: &Error) -> bool {
    matches!(
        error,
        Error::DeadlineExceeded(_) | Error::Unknown(_) | Error::Unavailable(_) | Error::NotLeader { .. }
    )
}

/// Whether a request that is safe to repeat may succeed later.
pub fn is_temporary(error: &Error) -> bool {
    gives_no_answer(error) || matches!(error, Error::Overloaded(_))
}

/// The errors of the nodes that were tried so far.
#[derive(Default)]
struct Failures {
    errors: Vec<Error>,
    /// Whether one of the nodes may have made a change.
    is_in_doubt: bool,
}

impl Failures {
    /// Records an error after which the next node may be tried.
    ///
    /// # Errors
    /// The error itself, if it is final.
    fn add(&mut self, again: RetryPolicy, error: Error) -> Result<(), Error> {
        let passing = match &error {
            Error::Unavailable(_) | Error::NotLeader { .. } => true,
            Error::Unknown(_) | Error::Fault(_) => again != RetryPolicy::IfNotDone,
            _ => false,
        };
        if !passing {
            return Err(error);
        }
        self.is_in_doubt |= again == RetryPolicy::Idempotent && error.may_have_been_applied();
        self.errors.push(error);
        Ok(())
    }

    /// Returns the only error, or one that contains all.
    fn end(mut self) -> Error {
        match (self.errors.pop(), self.errors.is_empty()) {
            (Some(only), true) => only,
            (last, _) => {
                let all: Vec<String> = self.errors.iter().chain(&last).map(ToString::to_string).collect();
                if self.is_in_doubt {
                    return Error::Unknown(format!("no node confirmed the request: {}", all.join("; ")));
                }
                Error::Unavailable(format!("no node carried out the request: {}", all.join("; ")))
            }
        }
    }
}

/// Reads a whole list. `read_page` returns the items after a `key`, and whether more follow.
async fn all_pages<T, K: Default, F>(
    read_page: impl Fn(K) -> F,
    key: impl Fn(&T) -> K,
) -> Result<Vec<T>, Error>
where
    F: Future<Output = Result<(Vec<T>, bool), Error>>,
{
    let mut items: Vec<T> = Vec::new();
    loop {
        let after = items.last().map(&key).unwrap_or_default();
        let (page, more) = read_page(after).await?;
        let is_last = !more || page.is_empty();
        items.extend(page);
        if is_last {
            return Ok(items);
        }
    }
}

fn query_message(machine: &str, request: Bytes, consistency: Consistency) -> v1::QueryRequest {
    let (mode, min_index) = convert::consistency_fields(consistency);
    v1::QueryRequest { machine: machine.into(), request, consistency: mode.into(), min_index }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_is_none_is_named() {
        for bad in ["", "nowhere", "unix://host:1", "a b:7", "host:99999"] {
            let error = Client::new([bad]).err().expect("no address");
            assert!(matches!(&error, Error::Invalid(text) if text.contains(&format!("{bad:?}"))), "{error}");
        }
        assert!(Client::new(Vec::<String>::new()).is_err());
        let client = Client::new(["localhost:7070", "::1:7070", " http://10.0.0.1:80/ "]).unwrap();
        let addresses: Vec<&str> = client.nodes.nodes.iter().map(|peer| peer.address.as_str()).collect();
        assert_eq!(addresses, ["localhost:7070", "[::1]:7070", "10.0.0.1:80"]);
    }

    #[tokio::test]
    async fn a_node_that_is_not_there_is_unavailable_and_named() {
        // Port 1 of this computer: nothing listens there.
        let client = Client::new(["127.0.0.1:1"]).unwrap();
        let error = client.apply("kv", "x").await.unwrap_err();
        assert!(matches!(&error, Error::Unavailable(text) if text.contains("127.0.0.1:1")), "{error:?}");
        let error = Client::connect(["127.0.0.1:1", "127.0.0.1:2"]).await.err().unwrap();
        let text = error.to_string();
        assert!(matches!(error, Error::Unavailable(_)));
        assert!(text.contains("127.0.0.1:1") && text.contains("127.0.0.1:2"), "{text}");
    }

    #[test]
    fn a_command_of_unknown_fate_is_never_sent_twice() {
        let unknown = || Error::Unknown("broken".into());
        assert!(Failures::default().add(RetryPolicy::IfNotDone, unknown()).is_err());
        assert!(Failures::default().add(RetryPolicy::Always, unknown()).is_ok());
        let elsewhere = Error::Unavailable("no leader".into());
        assert!(Failures::default().add(RetryPolicy::IfNotDone, elsewhere).is_ok());
        assert!(Failures::default().add(RetryPolicy::Always, Error::NotFound("x".into())).is_err());
    }
}
