//! The command line: one file per command.
//!
//! Data goes to standard output, everything else to standard error. A command exits with 0 on success, 1 on
//! failure and 2 for a usage error. With `--json` both streams are JSON: one object or array of data,
//! one object for an error.
//!
//! # Layout
//! - `serve`, `dev`: run a node; `lifecycle`: ties its start and stop to signals
//! - `init`: founds a cluster; `closing`: gives a node its certificates, and a new cluster its users
//! - `users`: users, their roles and their tokens
//! - `public_port`: the options of `serve` for the port that may face the internet
//! - `deploy`: makes a cluster match an application; `application`: reads its file
//! - `simulate`: searches for an application's bugs in memory
//! - `table`: the rows of typed machines
//! - `balance`: the moves of leaders and replicas between nodes; `cluster`: upgrades and standbys
//! - `outbox`, `destination`: timers, messages and webhooks, and the addresses of webhooks
//! - `module`, `machine`, `member`, `call`, `apply`, `query`, `kv`, `lease`, `session`, `watch`, `status`,
//!   `doctor`: send requests to a node; `typed`: reads calls of typed machines and prints their answers
//! - `backups`: saves a cluster and brings it back; `import_etcd`: imports keys from etcd
//! - `message_effects`: shows the messages that are lost or repeated
//! - `completions`, `man`, `compile_module`: for shells, for packages, and for a node's own use
//! - `input`: parses arguments and files; `output`: formats results; `telemetry`: sets up the log and traces
//! - `settings`: parses and prints the settings of machines; `tls`: the options for certificates
//! - `log_filter`: parses `--log`; `secrets`: keeps secrets out of error messages
//! - `atomic_file`: replaces a file whole; `help`: groups the commands in `--help`

mod application;
mod apply;
mod atomic_file;
mod audit;
mod backups;
mod balance;
mod call;
mod client_urls;
mod closing;
mod cluster;
mod compile_module;
mod completions;
mod deploy;
mod destination;
mod dev;
mod doctor;
mod exit;
mod generate;
mod help;
mod import_etcd;
mod init;
mod input;
mod kv;
mod lease;
mod lease_id;
mod lifecycle;
mod log_filter;
mod machine;
mod man;
mod member;
mod memory_budget;
mod message_effects;
mod module;
mod outbox;
mod output;
mod public_port;
mod query;
mod restart;
mod secrets;
mod serve;
mod session;
mod settings;
mod signals;
mod simulate;
mod status;
mod table;
mod telemetry;
mod temporary_directory;
mod tls;
mod typed;
mod users;
mod watch;

use std::ffi::OsString;
use std::fmt;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::{Value, json};

use self::backups::{backup, recover, restore};
pub use self::exit::ExitCode;
use self::input::{duration, password, payload};
use self::users::{auth, issuer, role, user};
use crate::access;
use crate::address;
use crate::client::Client;
use crate::config::{self, CLIENT_ADDRESS};
use crate::proto::status as wire_status;
use crate::time;
use crate::tls::TlsFiles;
use crate::toolchain::terminal::Usage;
use crate::toolchain::terminal::{progress, text};
use crate::trace::TraceContext;

/// Statehouse runs your state machine, compiled to WebAssembly, on a replicated log.
#[derive(Debug, Parser)]
#[command(
    name = "statehouse",
    version,
    after_help = "Examples:\n  \
        statehouse dev                          # a node to try things with\n  \
        statehouse kv put colour green\n  \
        statehouse kv get colour\n  \
        statehouse machine create notes --module notes.component.wasm\n  \
        statehouse apply notes 'milk=two pints'"
)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
struct Global {
    /// Addresses of nodes, separated by commas; the first that answers is used
    #[arg(
        long,
        global = true,
        env = "STATEHOUSE_ENDPOINTS",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        default_value = CLIENT_ADDRESS,
        value_parser = address::server
    )]
    endpoints: Vec<String>,
    /// Whether the user has given them.
    #[arg(skip)]
    has_endpoints: bool,

    /// Connect with TLS, to nodes whose certificate comes from this authority (PEM)
    #[arg(long, global = true, env = "STATEHOUSE_CA", value_name = "FILE")]
    ca: Option<PathBuf>,

    /// Certificate with which to connect to nodes that ask for one (PEM)
    #[arg(long, global = true, env = "STATEHOUSE_CLIENT_CERT", value_name = "FILE")]
    client_cert: Option<PathBuf>,

    /// Private key of --client-cert
    #[arg(long, global = true, env = "STATEHOUSE_CLIENT_KEY", value_name = "FILE")]
    client_key: Option<PathBuf>,

    /// Log in as this user, instead of with a token; the password is read from STATEHOUSE_PASSWORD or the
    /// terminal
    #[arg(long, global = true, env = "STATEHOUSE_USER", value_name = "NAME")]
    user: Option<String>,

    /// Token of a user, as `statehouse login` prints it. Other users of this computer can see arguments, but
    /// not variables
    #[arg(long, global = true, env = "STATEHOUSE_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,

    /// Read the token from this file, such as `admin-token` in a node's data directory, unless --token is
    /// given
    #[arg(long, global = true, env = "STATEHOUSE_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// That file's contents. It may be a pipe, which can be read only once.
    #[arg(skip)]
    read_token: OnceLock<String>,

    /// Print data and errors as JSON
    #[arg(long, global = true)]
    json: bool,

    /// Timeout of a request: 500ms, 30s, 1m30s; a number alone is in seconds
    #[arg(long, global = true, value_name = "TIME", default_value = "30s", value_parser = duration::timeout)]
    timeout: Duration,
    /// Whether the command line has `--timeout`.
    #[arg(skip)]
    has_timeout: bool,

    /// Level of the log on standard error: error, warn, info, debug, trace, or a filter such as
    /// `statehouse::raft=debug,info` [default: info for a node, warn for other commands]
    #[arg(long, global = true, env = "STATEHOUSE_LOG", value_name = "FILTER")]
    log: Option<String>,

    /// Trace the requests through the nodes, and print the trace id on standard error
    #[arg(long, global = true)]
    trace: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Init),
    Serve(Box<serve::Serve>),
    Dev(dev::Dev),
    Deploy(deploy::Deploy),
    Simulate(simulate::Simulate),
    #[command(subcommand)]
    Application(deploy::records::ApplicationCommand),
    #[command(subcommand)]
    Module(module::Module),
    #[command(subcommand)]
    Machine(machine::Machine),
    #[command(subcommand)]
    Member(member::Member),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Balance(balance::BalanceCommand),
    Call(call::CallCommand),
    Apply(apply::Apply),
    Query(query::Query),
    #[command(subcommand)]
    Client(generate::ClientCommand),
    #[command(subcommand)]
    Table(table::TableCommand),
    Kv(kv::Kv),
    #[command(subcommand)]
    Session(session::SessionCommand),
    Watch(watch::Watch),
    Lease(lease::LeaseCommand),
    #[command(subcommand)]
    Outbox(outbox::OutboxCommand),
    #[command(subcommand)]
    Destination(destination::DestinationCommand),
    Status(status::Status),
    Doctor(doctor::Doctor),
    #[command(subcommand)]
    Auth(auth::Auth),
    Login(auth::Login),
    #[command(subcommand)]
    User(user::UserCommand),
    #[command(subcommand)]
    Role(role::RoleCommand),
    #[command(subcommand)]
    Issuer(issuer::IssuerCommand),
    #[command(subcommand)]
    Token(auth::TokenCommand),
    Backup(backup::Backup),
    Restore(restore::Restore),
    Recover(recover::Recover),
    ImportEtcd(import_etcd::ImportEtcd),
    Completions(completions::Completions),
    Man(man::Man),
    #[command(hide = true)]
    CompileModule(compile_module::CompileModule),
    #[command(hide = true)]
    CompleteNames(completions::CompleteNames),
    #[command(hide = true)]
    HoldDirectory(temporary_directory::HoldDirectory),
}

/// A failure that was already printed as data. The command exits with 1.
#[derive(Debug, thiserror::Error)]
#[error("refused")]
struct AlreadyPrinted;

/// Runs a command line and returns the exit code.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let Cli { global, command } = match Cli::of(&arguments) {
        Ok(cli) => cli,
        Err(error) => return refuse_arguments(&error, &arguments),
    };
    if global.json {
        progress::disable_lines();
    }
    command.run(&global).unwrap_or_else(|error| fail(&global, &error))
}

/// Prints an error in the arguments, or the help that they ask for. Returns the exit code.
fn refuse_arguments(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    let text = secrets::hide_in_usage(error, arguments);
    // If the stream is closed, there is nowhere left to print to.
    if error.use_stderr() && arguments.iter().any(|argument| argument == "--json") {
        print_json_error("USAGE", text.strip_prefix("error: ").unwrap_or(&text).trim_end());
    } else if text == error.to_string() {
        let _ = error.print();
    } else if error.use_stderr() {
        output::notice(text.trim_end());
    } else {
        let _ = output::line(text.trim_end());
    }
    ExitCode::from(if error.use_stderr() { 2 } else { 0 })
}

impl Cli {
    fn of(arguments: &[OsString]) -> Result<Cli, clap::Error> {
        let command = without_empty_variables(Cli::command()).mut_args(secrets::hide_in_help);
        let mut matches = help::grouped(command, arguments).try_get_matches_from(arguments)?;
        let invalid = |why: String| clap::Error::raw(clap::error::ErrorKind::ValueValidation, why + "\n");
        check_paths(&matches).map_err(invalid)?;
        let has_endpoints =
            matches.value_source("endpoints") != Some(clap::parser::ValueSource::DefaultValue);
        let has_timeout = matches.value_source("timeout") == Some(clap::parser::ValueSource::CommandLine);
        let cli =
            Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut Cli::command()))?;
        Ok(Cli { global: Global { has_endpoints, has_timeout, ..cli.global }, ..cli })
    }
}

/// Checks every argument that is a path, of the command and its subcommands.
fn check_paths(matches: &ArgMatches) -> Result<(), String> {
    let paths = matches.ids().filter_map(|id| matches.try_get_many::<PathBuf>(id.as_str()).ok()?);
    paths.flatten().try_for_each(|path| config::path::check(path))?;
    matches.subcommand().map_or(Ok(()), |(_, matches)| check_paths(matches))
}

/// Ignores environment variables that are set to an empty string: scripts and service files pass on variables
/// that may not have a value.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    command.mut_args(|argument| {
        let value = argument.get_env().and_then(std::env::var_os);
        match value.is_some_and(|value| value.to_string_lossy().trim().is_empty()) {
            true => argument.env(Resettable::Reset),
            false => argument,
        }
    })
}

impl Command {
    fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        let serves = matches!(
            self,
            Command::Serve(_)
                | Command::Dev(_)
                | Command::Restore(_)
                | Command::Module(module::Module::Dev(_))
        );
        match self {
            Command::CompileModule(command) => return Ok(command.run()),
            Command::Completions(command) => return command.run(),
            _ => {}
        }
        let mut runtime = match serves {
            true => tokio::runtime::Builder::new_multi_thread(),
            false => tokio::runtime::Builder::new_current_thread(),
        };
        let runtime = runtime.enable_all().build()?;
        let ended = runtime.block_on(self.run_async(global));
        // Does not wait for blocked threads, such as one that compiles a module.
        runtime.shutdown_background();
        ended
    }

    async fn run_async(self, global: &Global) -> anyhow::Result<ExitCode> {
        if let Command::Serve(command) = self {
            return command.run(global).await;
        }
        let default = match self {
            Command::Dev(_) => "info",
            Command::Module(module::Module::Dev(_)) => module::DEV_LOG_FILTER,
            _ => "warn",
        };
        let _export = telemetry::start(global, default, None)?;
        match self {
            Command::Dev(command) => return command.run(global).await,
            Command::Module(command) => return command.run(global).await,
            Command::Application(command) => command.run(global).await?,
            Command::Deploy(command) => Box::pin(command.run(global)).await?,
            Command::Machine(command) => command.run(global).await?,
            Command::Member(command) => command.run(global).await?,
            Command::Cluster(command) => command.run(global).await?,
            Command::Balance(command) => command.run(global).await?,
            Command::CompleteNames(command) => return command.run().await,
            Command::Call(command) => command.run(global).await?,
            Command::Apply(command) => command.run(global).await?,
            Command::Query(command) => command.run(global).await?,
            Command::Client(command) => command.run(global).await?,
            Command::Kv(command) => return command.run(global).await,
            Command::Table(command) => command.run(global).await?,
            Command::Lease(command) => command.run(global).await?,
            Command::Outbox(command) => command.run(global).await?,
            Command::Destination(command) => command.run(global).await?,
            Command::Session(command) => command.run(global).await?,
            Command::Watch(command) => command.run(global).await?,
            Command::Status(command) => command.run(global).await?,
            Command::Doctor(command) => command.run(global).await?,
            Command::Auth(command) => command.run(global).await?,
            Command::Login(command) => command.run(global).await?,
            Command::User(command) => command.run(global).await?,
            Command::Issuer(command) => command.run(global).await?,
            Command::Role(command) => command.run(global).await?,
            Command::Token(command) => command.run(global).await?,
            Command::Backup(command) => command.run(global).await?,
            Command::Restore(command) => command.run(global).await?,
            Command::Init(command) => command.run(global)?,
            Command::Recover(command) => command.run(global)?,
            Command::ImportEtcd(command) => command.run(global).await?,
            Command::Simulate(command) => command.run(global)?,
            Command::Man(command) => command.run()?,
            Command::HoldDirectory(command) => command.run()?,
            Command::Serve(_) | Command::Completions(_) | Command::CompileModule(_) => {
                unreachable!("these commands were handled before")
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Global {
    /// The files with which to connect to nodes.
    fn tls(&self) -> TlsFiles {
        TlsFiles {
            certificate: self.client_cert.clone(),
            key: self.client_key.clone(),
            authorities: self.ca.iter().cloned().collect(),
        }
    }

    /// The token of the option, or else that in the file.
    fn token(&self) -> anyhow::Result<Option<&str>> {
        if let (None, Some(path), None) = (&self.token, &self.token_file, self.read_token.get()) {
            let token = text::file(path)?;
            self.read_token.get_or_init(|| token);
        }
        Ok(self.token.as_ref().or(self.read_token.get()).map(String::as_str))
    }

    /// The certificate (DER) of the authority that the token carries.
    fn token_authority(&self) -> anyhow::Result<Option<Vec<u8>>> {
        Ok(access::authority_of(self.token()?.unwrap_or_default())?)
    }

    /// Makes a client trust the authority that the token carries.
    fn trusting(&self, client: Client) -> anyhow::Result<Client> {
        Ok(client.with_authority_of(self.token()?.unwrap_or_default())?)
    }

    /// Creates a client for the endpoints.
    fn client(&self) -> anyhow::Result<Client> {
        self.authenticated(self.anonymous()?)
    }

    /// Makes a client send the token, or log in.
    fn authenticated(&self, client: Client) -> anyhow::Result<Client> {
        match (&self.user, self.token()?) {
            (Some(user), _) => {
                // Names may have a colon, but without a password this is more likely etcdctl's form.
                if user.contains(':') && std::env::var_os("STATEHOUSE_PASSWORD").is_none() {
                    let text = "--user takes only a name, not NAME:PASSWORD: set STATEHOUSE_PASSWORD";
                    return Err(Usage(text.into()).into());
                }
                Ok(client.with_password(user, &password::present(user)?))
            }
            (None, Some(token)) => Ok(client.with_token(token)?),
            (None, None) => Ok(client),
        }
    }

    /// Creates a client that does not say who it is.
    fn anonymous(&self) -> anyhow::Result<Client> {
        let client = self.trusting(Client::secure(&self.endpoints, self.tls())?)?;
        let client = client.with_timeout(self.timeout).with_probe();
        if !self.trace {
            return Ok(client);
        }
        let trace = TraceContext::new(std::array::from_fn(|_| time::seed()));
        output::notice(format_args!("trace {}", trace.trace_id()));
        Ok(client.with_trace(trace))
    }

    /// Prints a result: `value` with `--json`, else the line `text`.
    fn print(&self, value: Value, text: impl fmt::Display) -> anyhow::Result<()> {
        Ok(if self.json { output::json(&value) } else { output::line(text) }?)
    }

    /// Prints the result of a command that is silent without `--json`.
    fn print_if_json(&self, value: Value) -> anyhow::Result<()> {
        if self.json { Ok(output::json(&value)?) } else { Ok(()) }
    }
}

/// Prints an error to standard error and returns its exit code.
fn fail(global: &Global, error: &anyhow::Error) -> ExitCode {
    let root = error.root_cause();
    let broken_pipe = |e: &std::io::Error| e.kind() == ErrorKind::BrokenPipe;
    if root.downcast_ref::<std::io::Error>().is_some_and(broken_pipe) {
        // The reader of our output has closed the pipe, as `head` does.
        return ExitCode::SUCCESS;
    }
    let usage = error.downcast_ref::<Usage>().is_some();
    if error.downcast_ref::<AlreadyPrinted>().is_none() {
        let message = secrets::hide(&format!("{error:#}"));
        if global.json {
            let reason = match error.downcast_ref::<crate::error::Error>() {
                Some(error) => wire_status::reason(error),
                None if usage => "USAGE",
                None => "FAILED",
            };
            print_json_error(reason, &message);
        } else {
            output::notice(format_args!("error: {message}"));
        }
    }
    ExitCode::from(if usage { 2 } else { 1 })
}

fn print_json_error(reason: &str, message: &str) {
    output::notice(json!({ "error": { "reason": reason, "message": message } }));
}

/// Returns the whole command line, for completions and tests.
fn definition() -> clap::Command {
    Cli::command()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_definition_is_consistent() {
        definition().debug_assert();
    }

    #[test]
    fn every_command_has_help_with_examples() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            if command.is_hide_set() || command.get_name() == "help" {
                return;
            }
            assert!(command.get_about().is_some(), "{path} does not say what it does");
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(examples.contains("statehouse "), "{path} has no examples");
            command.get_subcommands().for_each(|command| check(command, &path));
        }
        check(&definition(), "");
    }

    #[test]
    fn every_usage_line_has_its_arguments_in_order() {
        fn check(command: &mut clap::Command) {
            let usage = command.render_usage().to_string();
            let names = command.get_positionals().filter_map(|argument| argument.get_value_names()?.first());
            let brackets = usage.replace('[', "<");
            let places = names.filter_map(|name| brackets.rfind(&format!("<{name}")));
            assert!(places.is_sorted(), "{usage}");
            command.get_subcommands_mut().for_each(check);
        }
        let mut definition = definition();
        definition.build();
        check(&mut definition);
    }

    /// Command lines as the documentation shows them.
    const MANUAL: &[&str] = &[
        "statehouse serve --data-dir D --name N --client 0.0.0.0:0 --peer h:1 --http [::1]:2 --insecure",
        "statehouse init --data-dir D",
        "statehouse serve --config FILE",
        "statehouse serve --data-dir D --name N --join a:1,b:2 --advertise host",
        "statehouse dev",
        "statehouse dev --data-dir D",
        "statehouse module new tally --lang typescript --world resident",
        "statehouse module build tally --world stored",
        "statehouse module dev",
        "statehouse module dev tally --fresh --init -5 --watch a --watch b --no-checks",
        "statehouse module push FILE",
        "statehouse module list --json",
        "statehouse module run FILE --init -5",
        "statehouse module check FILE",
        "statehouse module check FILE --commands FILE --seed 7 --count 100 --argument TEXT",
        "statehouse machine create NAME --module builtin:kv --init TEXT",
        "statehouse machine create NAME --module x.wasm --init @FILE",
        "statehouse machine create NAME --module builtin:kv --replicas 5",
        "statehouse machine create NAME --module builtin:kv --set leases_max=5 --set history_age=1h",
        "statehouse machine set NAME leases_max=5 history_age=1h session_window=default",
        "statehouse import-etcd FILE",
        "statehouse import-etcd HOST:2379 --machine NAME --merge",
        "statehouse machine upgrade NAME --module FILE --argument @FILE",
        "statehouse machine list",
        "statehouse machine show NAME",
        "statehouse machine verify NAME",
        "statehouse machine reseed NAME --node N",
        "statehouse machine explain NAME --node N",
        "statehouse machine delete NAME",
        "statehouse auth enable ann",
        "statehouse auth disable",
        "statehouse login ann --expires 8h",
        "statehouse user add ann --role a,b",
        "statehouse user add NAME --no-password",
        "statehouse user password ann",
        "statehouse role grant team-a manage command --machine team-a-*",
        "statehouse role grant app read write --machine kv --prefix /app/",
        "statehouse role revoke app read --from a --to c",
        "statehouse token create ann --expires 365d",
        "statehouse --user ann status",
        "statehouse member list",
        "statehouse member promote NAME",
        "statehouse member remove NAME",
        "statehouse member transfer-leader --to NAME",
        "statehouse member transfer-leader --machine kv --to NAME",
        "statehouse balance set --moves 8 --bandwidth 10MiB --repair-after 1h --settle-time 0s",
        "statehouse machine replicas NAME 5",
        "statehouse dev --nodes 3",
        "statehouse apply NAME TEXT",
        "statehouse apply NAME @FILE --hex",
        "statehouse apply NAME -",
        "statehouse apply NAME TEXT --session 7 --number 2 --acknowledged 1",
        "statehouse session open",
        "statehouse session open --ttl 5m --machine notes",
        "statehouse session close 7 --machine notes",
        "statehouse query NAME TEXT --consistency local --min-index 5",
        "statehouse query NAME - --hex --consistency lease",
        "statehouse kv put K V",
        "statehouse kv --machine other put K -1",
        "statehouse kv put K V --ttl 30s",
        "statehouse kv put K V --lease 7",
        "statehouse kv get K --prefix --rev 4 --limit 10",
        "statehouse kv del K --prefix",
        "statehouse kv txn @FILE",
        "statehouse kv compact 7",
        "statehouse kv lock NAME -- COMMAND",
        "statehouse kv lock NAME --ttl 30s --wait 5m -- COMMAND --with -4 arguments",
        "statehouse lease grant",
        "statehouse lease grant --ttl 10s --id 7 --machine kv",
        "statehouse lease renew 7 8",
        "statehouse lease keep-alive 7",
        "statehouse lease revoke 7",
        "statehouse lease show 7",
        "statehouse lease list",
        "statehouse outbox list NAME --failed --limit 10",
        "statehouse outbox retry NAME 7 8",
        "statehouse machine upgrade NAME --module FILE --keep 0 --guard 10m --guard-crashes 1",
        "statehouse machine rollback NAME --state --yes --limit 5 --index 7",
        "statehouse outbox drop NAME --all --yes",
        "statehouse destination set NAME URL --machine a b-* --header A:b --timeout 5s --request-timeout 9",
        "statehouse destination rotate NAME --finish",
        "statehouse status --endpoints a:1,b:2 --timeout 5 --log debug",
        "statehouse status --endpoints http://a:1/ --timeout 1m30s",
        "statehouse completions bash",
        "statehouse compile-module 1 2 3 4",
    ];

    #[test]
    fn every_line_of_the_manual_is_understood() {
        let digest = "0".repeat(64);
        let with_digest = [
            format!("statehouse module show {digest}"),
            format!("statehouse machine create NAME --module {digest}"),
        ];
        for line in MANUAL.iter().copied().chain(with_digest.iter().map(String::as_str)) {
            if let Err(error) = parse(line) {
                panic!("{line}: {error}");
            }
        }
    }

    #[test]
    fn usage_errors_exit_with_2() {
        for line in [
            "statehouse",
            "statehouse servee",
            "statehouse apply NAME",
            "statehouse apply NAME TEXT --session 7",
            "statehouse apply NAME TEXT --number 7",
            "statehouse apply NAME TEXT --acknowledged 7",
            "statehouse session open --ttl 0s",
            "statehouse session close",
            "statehouse module new tally",
            "statehouse module new tally --lang cobol",
            "statehouse module build tally --world both",
            "statehouse query NAME TEXT --consistency soon",
            "statehouse query NAME TEXT --min-index -1",
            "statehouse status --endpoints nowhere",
            "statehouse status --timeout 0",
            "statehouse kv compact many",
            "statehouse kv put K V --ttl 30",
            "statehouse kv put K V --ttl 0s",
            "statehouse kv put K V --ttl 3651d",
            "statehouse kv put K V --ttl 30s --lease 7",
            "statehouse kv put K V --lease 0",
            "statehouse kv lock NAME",
            "statehouse kv lock NAME COMMAND",
            "statehouse kv lock NAME --ttl 499ms -- COMMAND",
            "statehouse kv lock NAME --ttl 2d -- COMMAND",
            "statehouse lease grant --ttl 0s",
            "statehouse lease grant --ttl 36501d",
            "statehouse lease grant --id 0",
            "statehouse lease renew",
            "statehouse machine create NAME",
            "statehouse machine create NAME --module builtin:kv --set leases_max=0",
            "statehouse machine set NAME",
            "statehouse machine set NAME leases=5",
            "statehouse machine create NAME --module builtin:kv --replicas 8",
            "statehouse init",
            "statehouse member remove",
            "statehouse role grant app",
            "statehouse role grant app fly",
            "statehouse role grant app read --key a --prefix b",
            "statehouse role grant app read --to b",
        ] {
            let error = parse(line).err().unwrap_or_else(|| panic!("{line} is accepted"));
            assert!(error.use_stderr(), "{line}");
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }
}
