//! Node settings: their defaults and ranges, and the parser of the configuration file.
//!
//! The parser reports all errors of a file at once, each with its line and the expected value. It never
//! ignores a key. Every number has a range, and its unit in its name. The file is not read with serde, which
//! stops at the first error, and cannot take the ranges from the table that also writes the reference.

pub mod path;

use std::borrow::Cow;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::address;
use crate::memory::BUDGET_BYTES_MIN;
use crate::tls::TlsFiles;

/// Default address on which a node listens for clients, and at which clients look for a node.
pub const CLIENT_ADDRESS: &str = "127.0.0.1:7070";
/// Default address on which a node listens for other nodes.
pub const PEER_ADDRESS: &str = "127.0.0.1:7071";
/// Default machine that serves etcd clients.
pub const ETCD_MACHINE: &str = "kv";
/// Default time for which a node holds the cluster's version after an upgrade of Statehouse.
pub const VERSION_HOLD: Duration = Duration::from_secs(3 * 86_400);
/// The longest such time.
pub const VERSION_HOLD_MS_MAX: u64 = 365 * 86_400_000;

/// The addresses that a node listens on, as `host:port`. For port 0 the system chooses a free port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// For clients (gRPC).
    pub client: String,
    /// For other nodes. `None`: no other node can join this one.
    pub peer: Option<String>,
    /// The host name or IP address that others use for this computer, if it differs from the one it listens
    /// on.
    pub advertise: Option<String>,
    /// For the HTTP API, the console, metrics and health checks. `None`: not served.
    pub http: Option<String>,
    /// For etcd clients. `None`: not served.
    pub etcd: Option<EtcdListen>,
    /// URLs advertised to etcd clients, if they cannot use the address that the node listens on.
    pub etcd_advertise: Vec<String>,
    /// The node's certificate for its clients, and the authorities of theirs. `None`: nothing is encrypted.
    pub tls: Option<TlsFiles>,
}

/// The listener for etcd's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdListen {
    /// The address to listen on.
    pub address: String,
    /// The machine that answers the requests.
    pub machine: String,
}

impl Default for Listen {
    fn default() -> Listen {
        let (client, peer) = (CLIENT_ADDRESS.into(), Some(PEER_ADDRESS.into()));
        Listen {
            client,
            peer,
            advertise: None,
            http: None,
            etcd: None,
            etcd_advertise: Vec::new(),
            tls: None,
        }
    }
}

/// A numeric setting.
struct Setting<T: 'static> {
    name: &'static str,
    doc: &'static [&'static str],
    default: u64,
    min: u64,
    max: u64,
    set: fn(&mut T, u64),
}

/// A group of numeric settings: a struct in the library, a table in the file.
trait Section: Default + 'static {
    const NAME: &'static str;
    const SETTINGS: &'static [Setting<Self>];
}

/// Declares a [`Section`]: each number once, with its default and range.
macro_rules! section {
    (
        $(#[$doc:meta])*
        $section:ident = $key:literal {
            $($(#[doc = $field_doc:literal])+ $field:ident: $type:ty = $default:expr, $min:expr, $max:expr;)+
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $section {
            $($(#[doc = $field_doc])+ pub $field: $type,)+
        }

        impl Default for $section {
            fn default() -> $section {
                $section { $($field: $default,)+ }
            }
        }

        impl Section for $section {
            const NAME: &'static str = $key;
            const SETTINGS: &'static [Setting<$section>] = &[$(
                Setting {
                    name: stringify!($field),
                    doc: &[$($field_doc),+],
                    default: $default,
                    min: $min,
                    max: $max,
                    set: |section, value| section.$field = value as $type,
                },
            )+];
        }
    };
}

section! {
    /// Limits on requests: the table `[limits]` of the configuration file.
    Limits = "limits" {
        /// Maximum size of a module.
        module_bytes_max: u64 = 64 << 20, 1 << 10, 1 << 30;
        /// Maximum size of a command and of a machine's configuration.
        command_bytes_max: u64 = 2 << 20, 1 << 10, 16 << 20;
        /// Maximum size of a query's request.
        query_bytes_max: u64 = 2 << 20, 1 << 10, 16 << 20;
        /// Maximum number of concurrent requests on one stream.
        stream_requests_max: u32 = 4_096, 1, 65_536;
        /// Maximum total size of the concurrent requests on one stream. At this limit the server stops
        /// reading from the stream until a request completes.
        stream_bytes_max: u64 = 16 << 20, 1 << 20, 1 << 30;
        /// How long a read waits for this node to catch up.
        read_wait_ms: u64 = 10_000, 10, 600_000;
        /// Maximum number of watches that this node serves at the same time.
        watches_max: u32 = 100_000, 1, 10_000_000;
        /// Maximum number of watches on machines without a replica on this node, as a part of `watches_max`.
        /// Each keeps a request open at another node.
        remote_watches_max: u32 = 1_000, 0, 10_000_000;
        /// Maximum number of watches on one stream.
        stream_watches_max: u32 = 10_000, 1, 1_000_000;
        /// Maximum size of the events that wait to be sent, for all watches together: three quarters in
        /// queues, a quarter read from disk. A watch that finds no room reads from disk, one revision at a
        /// time. With less than about 3 GiB of memory, the default is lower: 2 % of it.
        watch_queue_bytes_max: u64 = 64 << 20, 1 << 20, 64 << 30;
        /// A watch that asked for progress notifications gets one after this time without events.
        watch_progress_ms: u64 = 10_000, 10, 3_600_000;
        /// Maximum number of connections to the HTTP port; at most an eighth of the open files, if that is
        /// over 100. Nine tenths of them may have a call or an event stream in progress, half a stream.
        http_connections_max: u32 = 10_000, 10, 1_000_000;
        /// How long shutdown waits for running requests and guests.
        stop_wait_ms: u64 = 5_000, 0, 600_000;
    }
}

section! {
    /// Limits on guests: the table `[guests]` of the configuration file.
    Guests = "guests" {
        /// Maximum linear memory of one instance, a multiple of 64 KiB. Applies to new machines: existing
        /// ones keep the value they were created with.
        memory_bytes_max: u64 = 256 << 20, 1 << 20, 4 << 30;
        /// Maximum number of instances alive at the same time, for all machines together. Each reserves 4 GiB
        /// of address space, not memory. A composed component counts once for each of its memories.
        instances_max: u32 = if cfg!(target_os = "macos") { 1_024 } else { 4_096 }, 16, 10_000;
        /// With 1, the node rewinds a used instance for the next call. With 0, each call gets a fresh one,
        /// which gives the same results more slowly.
        rewind: u32 = 1, 0, 1;
        /// Fuel for each input, about one unit for each instruction. Applies to new machines: existing ones
        /// keep the value they were created with, until `statehouse machine set NAME input_fuel=N`.
        input_fuel: u64 = 1_000_000_000, 1_000_000, 1_000_000_000_000;
        /// Fuel for each query.
        query_fuel: u64 = 5_000_000_000, 1_000_000, 1_000_000_000_000;
        /// Time limit of each query.
        query_time_ms: u64 = 5_000, 10, 600_000;
        /// Maximum memory of the process that compiles a module.
        compile_memory_bytes_max: u64 = 3 << 30, 64 << 20, 64 << 30;
        /// Maximum processor time for compiling a module.
        compile_seconds_max: u64 = 300, 1, 3_600;
        /// Threads that apply batches. More are started temporarily while slow machines occupy these.
        apply_threads: u32 = 4, 1, 256;
    }
}

section! {
    /// Flushes, snapshots and log retention: the table `[storage]` of the configuration file.
    Storage = "storage" {
        /// Amount of written state that triggers a flush. A restart replays at most about this much.
        flush_bytes: u64 = 32 << 20, 1 << 20, 16 << 30;
        /// How often state is flushed if anything was written.
        flush_interval_ms: u64 = 60_000, 100, 86_400_000;
        /// Log entries after which a resident machine is saved. Large or costly commands make that sooner.
        resident_snapshot_entries: u64 = 10_000, 10, 100_000_000;
        /// Maximum number of log entries kept for lagging replicas. Replicas further behind receive a
        /// snapshot.
        log_keep_entries: u64 = 10_000, 0, 100_000_000;
        /// Approximate maximum size of the log entries kept for lagging replicas, for each machine.
        log_keep_bytes: u64 = 64 << 20, 0, 1 << 40;
        /// With less free space the disk counts as full, and commands that grow the state are refused. At
        /// most a quarter of the disk applies.
        disk_free_bytes_min: u64 = 1 << 30, 0, 1 << 50;
        /// Space that is set aside, so that the node can start and delete when other programs have filled the
        /// disk. At most an eighth of the disk applies.
        disk_reserve_bytes: u64 = 128 << 20, 0, 1 << 40;
    }
}

section! {
    /// The files of the audit log: numbers in the table `[audit]` of the configuration file.
    AuditFiles = "audit" {
        /// Size at which the next file begins. Former files get a number: `audit.log.1` is the latest.
        file_bytes_max: u64 = 64 << 20, 1 << 10, 1 << 40;
        /// Maximum number of files. The oldest is deleted.
        files_max: u32 = 10, 2, 1_000;
    }
}

section! {
    /// The schedule of backups: numbers in the table `[backup]` of the configuration file.
    BackupTimes = "backup" {
        /// Time from the end of one backup to the beginning of the next.
        every_ms: u64 = 3_600_000, 1_000, 31_536_000_000;
        /// Number of backups that are kept. Older ones are deleted.
        keep: u32 = 48, 1, 10_000;
    }
}

/// The table `[backup]` of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSettings {
    /// `backup.to`
    pub to: Option<String>,
    /// `backup.archive_log`
    pub archive_log: Option<bool>,
    /// `backup.archive_every_ms`
    pub archive_every_ms: Option<u64>,
    /// `backup.key_file`
    pub key_file: Option<PathBuf>,
    /// `backup.key_command`
    pub key_command: Option<String>,
    /// `backup.unencrypted`
    pub unencrypted: Option<bool>,
    /// The numbers, with defaults for missing keys.
    pub times: BackupTimes,
}

/// An audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audit {
    /// The path of its latest file.
    pub file: PathBuf,
    /// Whether it also has requests that change nothing.
    pub reads: bool,
    /// Whether it has the keys of requests.
    pub keys: bool,
    /// How many files there are, and how large.
    pub files: AuditFiles,
}

/// The table `[audit]` of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditSettings {
    /// `audit.file`
    pub file: Option<PathBuf>,
    /// `audit.reads`
    pub reads: Option<bool>,
    /// `audit.keys`
    pub keys: Option<bool>,
    /// The numbers, with defaults for missing keys.
    pub files: AuditFiles,
}

/// A parsed configuration file. Keys that it does not set are `None` or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigFile {
    /// `data_dir`
    pub data_dir: Option<PathBuf>,
    /// `name`
    pub name: Option<String>,
    /// `zone`
    pub zone: Option<String>,
    /// `bootstrap`
    pub bootstrap: Option<bool>,
    /// `first_machine`
    pub first_machine: Option<bool>,
    /// `join`
    pub join: Vec<String>,
    /// `insecure`
    pub insecure: Option<bool>,
    /// `hold_version_ms`
    pub hold_version_ms: Option<u64>,
    /// `memory_bytes`
    pub memory_bytes: Option<u64>,
    /// `listen.client`
    pub client: Option<String>,
    /// `listen.peer`
    pub peer: Option<String>,
    /// `listen.http`
    pub http: Option<String>,
    /// `listen.http_origins`
    pub http_origins: Vec<String>,
    /// `listen.hosts`
    pub hosts: Vec<String>,
    /// `listen.trusted_proxies`
    pub trusted_proxies: Vec<String>,
    /// `listen.public`
    pub public: Option<String>,
    /// `listen.etcd`
    pub etcd: Option<String>,
    /// `listen.etcd_machine`
    pub etcd_machine: Option<String>,
    /// `listen.etcd_advertise`
    pub etcd_advertise: Vec<String>,
    /// `listen.etcd_origins`
    pub etcd_origins: Vec<String>,
    /// `otlp`
    pub otlp: Option<String>,
    /// `listen.advertise`
    pub advertise: Option<String>,
    /// `[tls]`
    pub tls: TlsSettings,
    /// `[audit]`
    pub audit: AuditSettings,
    /// `[backup]`
    pub backup: BackupSettings,
    /// `[limits]`, with defaults for missing keys.
    pub limits: Limits,
    /// Whether the file has `limits.watch_queue_bytes_max`, whose default follows the memory.
    pub has_watch_queue_limit: bool,
    /// `[guests]`, with defaults for missing keys.
    pub guests: Guests,
    /// `[storage]`, with defaults for missing keys.
    pub storage: Storage,
}

/// The pauses between two rounds of an archiver that can be set.
pub const ARCHIVE_EVERY_MS: RangeInclusive<u64> = 100..=5_000;

/// Paths of PEM files: the table `[tls]` of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// `tls.cert`: the node's certificate.
    pub cert: Option<PathBuf>,
    /// `tls.key`: its private key.
    pub key: Option<PathBuf>,
    /// `tls.client_ca`: the authorities of clients.
    pub client_ca: Option<PathBuf>,
    /// `tls.public_cert`: the certificate of the public port.
    pub public_cert: Option<PathBuf>,
    /// `tls.public_key`: its private key.
    pub public_key: Option<PathBuf>,
    /// `tls.peer_cert`: the node's certificate for other nodes.
    pub peer_cert: Option<PathBuf>,
    /// `tls.peer_key`: its private key.
    pub peer_key: Option<PathBuf>,
    /// `tls.peer_ca`: the authorities of nodes.
    pub peer_ca: Option<PathBuf>,
    /// `tls.peer_names`: the names of which a node's certificate must have one.
    pub peer_names: Vec<String>,
}

/// All errors in a configuration file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.0.iter().enumerate() {
            let end = if i + 1 < self.0.len() { "\n" } else { "" };
            write!(f, "line {}: {}{end}", error.line, error.message)?;
        }
        Ok(())
    }
}

/// An error in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigError {
    /// The line number, from 1.
    pub line: usize,
    /// What is wrong and what is expected.
    pub message: String,
}

impl ConfigFile {
    /// Parses the text of a configuration file.
    ///
    /// # Errors
    /// All errors, sorted by line.
    pub fn parse(text: &str) -> Result<ConfigFile, ConfigErrors> {
        let (root, syntax) = DeTable::parse_recoverable(text);
        let mut reader = ConfigReader { text, errors: Vec::new() };
        for error in &syntax {
            reader.error(error.span().map_or(0, |span| span.start), error.message());
        }
        let broken: Vec<usize> = reader.errors.iter().map(|error| error.line).collect();
        let file = reader.root(root.get_ref());
        // Errors on a line with a syntax error only follow from it.
        let read = reader.errors.split_off(broken.len());
        reader.errors.extend(read.into_iter().filter(|error| !broken.contains(&error.line)));
        if reader.errors.is_empty() {
            return Ok(file);
        }
        reader.errors.sort();
        Err(ConfigErrors(reader.errors))
    }
}

/// Top-level keys and tables, for error messages.
const ROOT_KEYS: &str = "data_dir, name, zone, first_machine, join, insecure, otlp, memory_bytes, \
    hold_version_ms, [listen], [tls], [audit], [backup], [limits], [guests], [storage]";

/// Keys of `[tls]`, for error messages.
const TLS_KEYS: &str =
    "cert, key, client_ca, peer_cert, peer_key, peer_ca, peer_names, public_cert, public_key";

/// Keys of `[listen]`, for error messages.
const LISTEN_KEYS: &str = "client, peer, http, advertise, etcd, etcd_machine, etcd_advertise, etcd_origins, \
    http_origins, hosts, public, trusted_proxies";

/// Checks a string and returns its normal form, or says what is wrong with it.
type Normalize = fn(&str) -> Result<String, String>;

struct ConfigReader<'t> {
    text: &'t str,
    errors: Vec<ConfigError>,
}

impl ConfigReader<'_> {
    fn error(&mut self, position: usize, message: impl Into<String>) {
        let before = self.text.get(..position).unwrap_or(self.text);
        let line = before.matches('\n').count() + 1;
        self.errors.push(ConfigError { line, message: message.into() });
    }

    fn root(&mut self, root: &DeTable) -> ConfigFile {
        let mut file = ConfigFile::default();
        for (key, value) in root {
            match key.get_ref().as_ref() {
                "data_dir" => file.data_dir = self.path("data_dir", value),
                "name" => file.name = self.name(value),
                "zone" => file.zone = self.read("zone", value, zone),
                "bootstrap" => file.bootstrap = self.truth("bootstrap", value),
                "first_machine" => file.first_machine = self.truth("first_machine", value),
                "join" => file.join = self.list("join", value, address::server),
                "insecure" => file.insecure = self.truth("insecure", value),
                "otlp" => file.otlp = self.address("otlp", value),
                "listen" => self.listen(value, &mut file),
                "tls" => file.tls = self.tls(value),
                "audit" => file.audit = self.audit(value),
                "backup" => file.backup = self.backup(value),
                "memory_bytes" => {
                    file.memory_bytes = self.number("memory_bytes", BUDGET_BYTES_MIN..=1 << 50, value);
                }
                "hold_version_ms" => {
                    file.hold_version_ms = self.number("hold_version_ms", 0..=VERSION_HOLD_MS_MAX, value);
                }
                "limits" => {
                    file.limits = self.section(value);
                    file.has_watch_queue_limit = value.get_ref().get("watch_queue_bytes_max").is_some();
                }
                "guests" => file.guests = self.section(value),
                "storage" => file.storage = self.section(value),
                other => {
                    self.error(key.span().start, format!("unknown key `{other}`; valid keys: {ROOT_KEYS}"));
                }
            }
        }
        file
    }

    fn listen(&mut self, value: &Spanned<DeValue>, file: &mut ConfigFile) {
        for (key, value) in self.table("listen", value).into_iter().flatten() {
            match key.get_ref().as_ref() {
                "client" => file.client = self.address("listen.client", value),
                "peer" => file.peer = self.address("listen.peer", value),
                "http" => file.http = self.address("listen.http", value),
                "public" => file.public = self.address("listen.public", value),
                "etcd" => file.etcd = self.address("listen.etcd", value),
                "etcd_machine" => file.etcd_machine = self.text("listen.etcd_machine", value),
                "etcd_advertise" => file.etcd_advertise = self.client_urls("listen.etcd_advertise", value),
                // The server checks these four.
                "http_origins" => file.http_origins = self.list("listen.http_origins", value, as_written),
                "hosts" => file.hosts = self.list("listen.hosts", value, as_written),
                "etcd_origins" => file.etcd_origins = self.list("listen.etcd_origins", value, as_written),
                "trusted_proxies" => {
                    file.trusted_proxies = self.list("listen.trusted_proxies", value, as_written)
                }
                "advertise" => {
                    file.advertise = self.read("listen.advertise", value, address::advertised);
                }
                other => {
                    let message = format!("unknown key `listen.{other}`; valid keys: {LISTEN_KEYS}");
                    self.error(key.span().start, message);
                }
            }
        }
    }

    fn tls(&mut self, value: &Spanned<DeValue>) -> TlsSettings {
        let mut tls = TlsSettings::default();
        for (key, value) in self.table("tls", value).into_iter().flatten() {
            match key.get_ref().as_ref() {
                "cert" => tls.cert = self.path("tls.cert", value),
                "key" => tls.key = self.path("tls.key", value),
                "client_ca" => tls.client_ca = self.path("tls.client_ca", value),
                "peer_cert" => tls.peer_cert = self.path("tls.peer_cert", value),
                "peer_key" => tls.peer_key = self.path("tls.peer_key", value),
                "public_cert" => tls.public_cert = self.path("tls.public_cert", value),
                "public_key" => tls.public_key = self.path("tls.public_key", value),
                "peer_ca" => tls.peer_ca = self.path("tls.peer_ca", value),
                "peer_names" => tls.peer_names = self.list("tls.peer_names", value, peer_name),
                other => {
                    let message = format!("unknown key `tls.{other}`; valid keys: {TLS_KEYS}");
                    self.error(key.span().start, message);
                }
            }
        }
        tls
    }

    fn audit(&mut self, value: &Spanned<DeValue>) -> AuditSettings {
        let mut audit = AuditSettings::default();
        for (key, value) in self.table("audit", value).into_iter().flatten() {
            match key.get_ref().as_ref() {
                "file" => audit.file = self.path("audit.file", value),
                "reads" => audit.reads = self.truth("audit.reads", value),
                "keys" => audit.keys = self.truth("audit.keys", value),
                _ => self.setting(&mut audit.files, key, value, "file, reads, keys, "),
            }
        }
        audit
    }

    fn backup(&mut self, value: &Spanned<DeValue>) -> BackupSettings {
        let mut backup = BackupSettings::default();
        for (key, value) in self.table("backup", value).into_iter().flatten() {
            match key.get_ref().as_ref() {
                "to" => backup.to = self.text("backup.to", value),
                "archive_log" => backup.archive_log = self.truth("backup.archive_log", value),
                "archive_every_ms" => {
                    backup.archive_every_ms = self.number("backup.archive_every_ms", ARCHIVE_EVERY_MS, value);
                }
                "key_file" => backup.key_file = self.path("backup.key_file", value),
                "key_command" => backup.key_command = self.text("backup.key_command", value),
                "unencrypted" => backup.unencrypted = self.truth("backup.unencrypted", value),
                _ => self.setting(
                    &mut backup.times,
                    key,
                    value,
                    "to, archive_log, archive_every_ms, key_file, key_command, unencrypted, ",
                ),
            }
        }
        backup
    }

    fn section<T: Section>(&mut self, value: &Spanned<DeValue>) -> T {
        let mut section = T::default();
        for (key, value) in self.table(T::NAME, value).into_iter().flatten() {
            self.setting(&mut section, key, value, "");
        }
        section
    }

    fn table<'v, 'i>(&mut self, key: &str, value: &'v Spanned<DeValue<'i>>) -> Option<&'v DeTable<'i>> {
        let table = value.get_ref().as_table();
        if table.is_none() {
            self.wrong_type(key, value, "a table");
        }
        table
    }

    /// Reads a number of a section. `others` are the section's keys that are no numbers.
    fn setting<T: Section>(
        &mut self,
        section: &mut T,
        key: &Spanned<Cow<'_, str>>,
        value: &Spanned<DeValue>,
        others: &str,
    ) {
        let name = key.get_ref().as_ref();
        match T::SETTINGS.iter().find(|setting| setting.name == name) {
            Some(setting) => {
                if let Some(number) =
                    self.number(&format!("{}.{name}", T::NAME), setting.min..=setting.max, value)
                {
                    (setting.set)(section, number);
                }
            }
            None => {
                let names: Vec<_> = T::SETTINGS.iter().map(|setting| setting.name).collect();
                let message =
                    format!("unknown key `{}.{name}`; valid keys: {others}{}", T::NAME, names.join(", "));
                self.error(key.span().start, message);
            }
        }
    }

    fn number(&mut self, key: &str, range: RangeInclusive<u64>, value: &Spanned<DeValue>) -> Option<u64> {
        let expected = format!("a whole number from {} to {}", range.start(), range.end());
        let Some(integer) = value.get_ref().as_integer() else {
            self.wrong_type(key, value, &expected);
            return None;
        };
        let digits = integer.as_str();
        match u64::from_str_radix(digits, integer.radix()) {
            Ok(number) if range.contains(&number) => Some(number),
            _ => {
                self.error(value.span().start, format!("`{key}` is {digits}; it must be {expected}"));
                None
            }
        }
    }

    fn name(&mut self, value: &Spanned<DeValue>) -> Option<String> {
        let name = self.text("name", value)?;
        check_node_name(&name).map_err(|message| self.error(value.span().start, message)).ok()?;
        Some(name)
    }

    fn address(&mut self, key: &str, value: &Spanned<DeValue>) -> Option<String> {
        self.read(key, value, address::host_and_port)
    }

    fn path(&mut self, key: &str, value: &Spanned<DeValue>) -> Option<PathBuf> {
        self.read(key, value, |text| path::check(text.as_ref()).map(|()| text.to_owned())).map(PathBuf::from)
    }

    /// Reads a string and normalizes it with `read`.
    fn read(&mut self, key: &str, value: &Spanned<DeValue>, read: Normalize) -> Option<String> {
        let text = self.text(key, value)?;
        read(&text).map_err(|why| self.error(value.span().start, format!("`{key}`: {why}"))).ok()
    }

    /// Reads an array of strings and normalizes each with `read`.
    fn list(&mut self, key: &str, value: &Spanned<DeValue>, read: Normalize) -> Vec<String> {
        let Some(array) = value.get_ref().as_array() else {
            self.wrong_type(key, value, "an array of strings");
            return Vec::new();
        };
        array.iter().filter_map(|value| self.read(key, value, read)).collect()
    }

    fn client_urls(&mut self, key: &str, value: &Spanned<DeValue>) -> Vec<String> {
        if value.get_ref().as_array().is_none() {
            self.wrong_type(key, value, "an array of URLs");
            return Vec::new();
        }
        self.list(key, value, client_url)
    }

    fn text(&mut self, key: &str, value: &Spanned<DeValue>) -> Option<String> {
        match value.get_ref().as_str() {
            Some("") => {
                self.error(
                    value.span().start,
                    format!("`{key}` is empty; leave the key out for the default"),
                );
                None
            }
            Some(text) => Some(text.to_string()),
            None => {
                self.wrong_type(key, value, "a string");
                None
            }
        }
    }

    fn truth(&mut self, key: &str, value: &Spanned<DeValue>) -> Option<bool> {
        let truth = value.get_ref().as_bool();
        if truth.is_none() {
            self.wrong_type(key, value, "true or false");
        }
        truth
    }

    fn wrong_type(&mut self, key: &str, value: &Spanned<DeValue>, expected: &str) {
        let found = value.get_ref().type_str();
        self.error(value.span().start, format!("`{key}` has the type {found}; it must be {expected}"));
    }
}

fn as_written(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// Checks that `address` has the form `host:port`.
///
/// # Errors
/// A message with the address and the expected form.
pub fn check_address(address: &str) -> Result<(), String> {
    address::host_and_port(address).map(drop)
}

/// Whether an address (`host:port`) is a wildcard such as `0.0.0.0:2379`: a node can listen on it, but others
/// cannot connect to it.
pub fn is_unspecified(address: &str) -> bool {
    address::host(address).trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Whether other computers can reach a node that listens on `address` (`host:port`). False for a name that
/// cannot be resolved, on which no node can listen.
pub fn is_exposed(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut found| found.any(|it| !it.ip().to_canonical().is_loopback()))
}

/// Parses a URL at which etcd clients reach a node: `http://host:port`, or `https://host:port` for a proxy in
/// front of it. A bare `host:port` means `http`.
///
/// # Errors
/// A message with the text and the expected form.
pub fn client_url(text: &str) -> Result<String, String> {
    address::refuse_password(text)?;
    let (scheme, address) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
    let (scheme, address) = (scheme.to_ascii_lowercase(), address.strip_suffix('/').unwrap_or(address));
    if is_unspecified(address) {
        return Err(format!("{text:?} names no computer: give the host name or IP address that clients use"));
    }
    let is_host = |host: &str| match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(ip) => ip.parse::<Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        }
    };
    let is_address = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0));
    if !is_address || !["http", "https"].contains(&scheme.as_str()) {
        return Err(format!("{text:?} is not a URL for clients of etcd: http://host:port is expected"));
    }
    Ok(format!("{scheme}://{address}"))
}

/// Checks the name of a node, which appears in its data directory, metrics and logs.
///
/// # Errors
/// A message with the name and the allowed characters.
pub fn check_node_name(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=64).contains(&name.len()) && name.chars().all(allowed) {
        return Ok(());
    }
    Err(format!("{name:?} is not a valid node name: 1 to 64 letters, digits, `-`, `_` and `.` are allowed"))
}

/// Parses the name of a zone.
pub fn zone(text: &str) -> Result<String, String> {
    check_node_name(text)
        .map(|()| text.to_owned())
        .map_err(|why| why.replace("valid node name", "valid zone"))
}

/// Parses a name that the certificate of a node may have: a common name, a host, or `*.` and a domain.
pub fn peer_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    if let Ok(ip) = name.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(ip.to_string());
    }
    let rest = name.strip_prefix("*.").unwrap_or(name);
    if (1..=253).contains(&rest.len()) && !rest.contains(['*', ',']) && !rest.contains(char::is_control) {
        return Ok(name.to_owned());
    }
    Err(format!(
        "{text:?} is not a name for certificates of nodes: a common name, a host or `*.DOMAIN` of 1 to 253 \
         bytes is expected"
    ))
}

/// The keys of `[backup]` that are no numbers.
const BACKUP_EXAMPLE: &str = r#"
[backup]
# A directory or s3://BUCKET/PREFIX. Without it the node takes no backups.
#to = "/var/backups/statehouse"
# Also archive the log, so that any moment can be restored.
#archive_log = false
# The pause between two rounds of the archive, from 100 to 5000. A standby is behind by about twice as much.
#archive_every_ms = 5000
# Encrypt the backups with the key in a file, or else with the one that a command prints.
#key_file = "/etc/statehouse/backup.key"
#key_command = "vault kv get -field=key secret/statehouse"
# Begin a location in S3 without a key. Every reader of the bucket then has all data and secrets.
#unencrypted = false
"#;

/// Returns an example configuration file: every setting with its meaning, default and range, commented out.
pub fn example() -> String {
    let mut text = include_str!("config/example.toml").to_owned();
    settings_example::<AuditFiles>(&mut text);
    text.push_str(BACKUP_EXAMPLE);
    settings_example::<BackupTimes>(&mut text);
    section_example::<Limits>(&mut text);
    section_example::<Guests>(&mut text);
    section_example::<Storage>(&mut text);
    text
}

fn section_example<T: Section>(text: &mut String) {
    text.push_str(&format!("\n[{}]\n", T::NAME));
    settings_example::<T>(text);
}

fn settings_example<T: Section>(text: &mut String) {
    for setting in T::SETTINGS {
        for line in setting.doc {
            text.push_str(&format!("#{line}\n"));
        }
        let Setting { name, default, min, max, .. } = setting;
        text.push_str(&format!("# From {min} to {max}.\n#{name} = {default}\n"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(text: &str) -> Vec<(usize, String)> {
        let errors = ConfigFile::parse(text).expect_err("the file has mistakes").0;
        errors.into_iter().map(|error| (error.line, error.message)).collect()
    }

    #[test]
    fn an_empty_file_sets_nothing() {
        assert_eq!(ConfigFile::parse("").unwrap(), ConfigFile::default());
    }

    #[test]
    fn a_full_file_is_read() {
        let file = ConfigFile::parse(
            "data_dir = '/srv/s'\nname = \"a-1\"\nbootstrap = true\n\
             [listen]\nclient = '0.0.0.0:1'\npeer = '[::1]:2'\nhttp = 'localhost:0'\n\
             [limits]\nmodule_bytes_max = 0x100000\n[storage]\nflush_bytes = 2_000_000\n",
        )
        .unwrap();
        assert_eq!(file.data_dir, Some("/srv/s".into()));
        assert_eq!(file.name.as_deref(), Some("a-1"));
        assert_eq!(file.bootstrap, Some(true));
        assert_eq!(file.client.as_deref(), Some("0.0.0.0:1"));
        assert_eq!(file.peer.as_deref(), Some("[::1]:2"));
        assert_eq!(file.http.as_deref(), Some("localhost:0"));
        assert_eq!(file.limits, Limits { module_bytes_max: 1 << 20, ..Limits::default() });
        assert_eq!(file.storage, Storage { flush_bytes: 2_000_000, ..Storage::default() });
        assert_eq!(file.guests, Guests::default());
    }

    #[test]
    fn all_mistakes_are_reported_at_once_with_their_lines() {
        let found = errors(
            "nam = 'x'\nbootstrap = 'yes'\nname = 'a b'\n[listen]\nclient = '7070'\nhtpp = \
             'x:1'\n[limits]\ncommand_bytes_max = 1\nmodule_bytes = 5\nread_wait_ms = \
             -3\n[gusts]\n[storage]\nflush_bytes = 1.5\n[audit]\nreads = 1\nfiles = 3\n",
        );
        let lines: Vec<usize> = found.iter().map(|(line, _)| *line).collect();
        assert_eq!(lines, [1, 2, 3, 5, 6, 8, 9, 10, 11, 13, 15, 16], "{found:#?}");
        let assert_mistake = |line: usize, parts: &[&str]| {
            let (_, message) = found.iter().find(|(l, _)| *l == line).expect("a message for the line");
            parts.iter().for_each(|part| assert!(message.contains(part), "{message:?} lacks {part:?}"));
        };
        assert_mistake(1, &["`nam`", "name", "data_dir"]);
        assert_mistake(2, &["`bootstrap`", "string", "true or false"]);
        assert_mistake(3, &["\"a b\""]);
        assert_mistake(5, &["listen.client", "\"7070\"", "host:port"]);
        assert_mistake(6, &["`listen.htpp`", "client, peer, http"]);
        assert_mistake(8, &["`limits.command_bytes_max` is 1", "1024", "16777216"]);
        assert_mistake(9, &["`limits.module_bytes`", "module_bytes_max"]);
        assert_mistake(10, &["-3"]);
        assert_mistake(11, &["`gusts`", "[guests]"]);
        assert_mistake(13, &["`storage.flush_bytes`", "float", "whole number"]);
        assert_mistake(15, &["`audit.reads`", "true or false"]);
        assert_mistake(16, &["`audit.files`", "file, reads, keys, file_bytes_max"]);
    }

    #[test]
    fn urls_for_clients_of_etcd_name_a_computer_and_a_port() {
        for (text, url) in [
            ("http://a.example.com:2379", "http://a.example.com:2379"),
            (" HTTP://10.0.0.1:2379/ ", "http://10.0.0.1:2379"),
            ("https://[fd00::1]:443", "https://[fd00::1]:443"),
            ("node_1:2379", "http://node_1:2379"),
        ] {
            assert_eq!(client_url(text).as_deref(), Ok(url));
        }
        for (text, word) in [
            ("http://0.0.0.0:2379", "names no computer"),
            ("[::]:2379", "names no computer"),
            ("http://a", "http://host:port"),
            ("http://a:0", "http://host:port"),
            ("http://a:2379/v3", "http://host:port"),
            ("http://fd00::1:2379", "http://host:port"),
            ("unix://a:1", "http://host:port"),
            ("", "http://host:port"),
        ] {
            let message = client_url(text).expect_err(text);
            assert!(message.contains(word) && message.contains(&format!("{text:?}")), "{message}");
        }
        let found = errors("[listen]\netcd_advertise = [\n'http://a:1',\n'http://0.0.0.0:1',\n3]\n");
        assert_eq!(found.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [4, 5], "{found:?}");
    }

    #[test]
    fn a_mistake_in_the_syntax_does_not_hide_the_others() {
        let found = errors("name = \nbootstraap = true\n");
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!((found[0].0, found[1].0), (1, 2));
    }

    #[test]
    fn addresses_are_read_into_one_spelling_and_no_wildcard_is_advertised() {
        let text = "join = ['http://a:1/', ' ::1:2 ']\n[listen]\npeer = 'http://b:3'\nadvertise = '::1'\n";
        let file = ConfigFile::parse(text).unwrap();
        assert_eq!(file.join, ["http://a:1", "[::1]:2"]);
        assert_eq!((file.peer.as_deref(), file.advertise.as_deref()), (Some("b:3"), Some("[::1]")));
        let found = errors("[listen]\nadvertise = '0.0.0.0:7071'\n");
        assert!(found[0].0 == 2 && found[0].1.contains("wildcard"), "{found:?}");
    }

    #[test]
    fn a_section_that_is_a_number_is_a_mistake() {
        assert!(errors("limits = 3")[0].1.contains("a table"));
        assert!(errors("[[listen]]\n")[0].1.contains("a table"));
    }

    #[test]
    fn every_default_is_within_its_range_and_the_range_fits_its_type() {
        fn check<T: Section + fmt::Debug>() {
            for setting in T::SETTINGS {
                let Setting { name, default, min, max, .. } = setting;
                assert!((min..=max).contains(&default), "{name}: {default} is not in {min}..={max}");
                for value in [setting.min, setting.max] {
                    let mut section = T::default();
                    (setting.set)(&mut section, value);
                    assert_eq!(shown(&section, name), value, "{name}");
                }
            }
        }
        /// The value of a field in the debug output.
        fn shown(section: &impl fmt::Debug, name: &str) -> u64 {
            let text = format!("{section:?}");
            let from = text.find(&format!(" {name}: ")).expect("the field") + name.len() + 3;
            let digits: String = text[from..].chars().take_while(char::is_ascii_digit).collect();
            digits.parse().expect("a number")
        }
        check::<AuditFiles>();
        check::<Limits>();
        check::<Guests>();
        check::<Storage>();
    }

    #[test]
    fn the_example_reads_as_the_defaults_also_when_uncommented() {
        assert_eq!(ConfigFile::parse(&example()).unwrap(), ConfigFile::default());
        let uncommented: String = example()
            .lines()
            .map(|line| match line.strip_prefix('#') {
                Some(rest) if !rest.starts_with(' ') => format!("{rest}\n"),
                _ => format!("{line}\n"),
            })
            .collect();
        let file = ConfigFile::parse(&uncommented).unwrap();
        assert_eq!(file.limits, Limits::default());
        assert_eq!(file.client.as_deref(), Some(CLIENT_ADDRESS));
        assert_eq!(file.name.as_deref(), Some("node-1"));
    }
}
