//! The bank as an uploaded machine, which also emits two events for each transfer. Queries are linearizable.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use statehouse::client::{ApplyAnswers, ApplySender, QueryAnswers, QuerySender};
use statehouse::{Applied, Client, Consistency, Outcome, QueryResponse};

use crate::bank::{ACCOUNTS, OPENING_BALANCE, Request, account};
use crate::process::{Processes, run};

/// Machines that are created at the same time.
const CREATIONS: usize = 16;

/// A component with the bank.
pub struct Guest {
    /// The language of a typed bank; `None` for `guests/plain-bank`.
    pub language: Option<String>,
    component: Vec<u8>,
}

impl Guest {
    pub fn plain() -> Guest {
        let component = include_bytes!("../../../guests/plain-bank/plain-bank.component.wasm").to_vec();
        Guest { language: None, component }
    }

    /// Builds the project that `statehouse module new --typed` writes, or reads its component.
    pub fn typed(program: &Path, language: &str) -> Result<Guest> {
        if language.ends_with(".wasm") {
            let component = std::fs::read(language).with_context(|| format!("cannot read {language}"))?;
            return Ok(Guest { language: Some(language.to_owned()), component });
        }
        let (program, parent) = (program.canonicalize()?, tempfile::tempdir()?);
        let module = |arguments: &[&str]| {
            let mut command = Command::new(&program);
            run(command.arg("module").args(arguments).current_dir(&parent).env_remove("CARGO_TARGET_DIR"))
        };
        module(&["new", "bank", "--typed", "--lang", language])?;
        module(&["build", "bank"])?;
        let component = std::fs::read(parent.path().join("bank/bank.component.wasm"))?;
        Ok(Guest { language: Some(language.to_owned()), component })
    }
}

/// Nodes with machines that divide the accounts among them.
#[derive(Clone)]
pub struct Cluster {
    /// The first node. If there is one machine, this node leads it.
    address: String,
    pub machines: usize,
    is_typed: bool,
    /// Whether each command has a random idempotency key.
    pub has_keys: bool,
}

pub struct Connection {
    cluster: Cluster,
    client: Client,
    commands: Option<(ApplySender, ApplyAnswers)>,
    queries: Option<(QuerySender, QueryAnswers)>,
}

impl Cluster {
    pub async fn start(
        program: &Path,
        nodes: usize,
        guest: &Guest,
        machines: usize,
    ) -> Result<(Cluster, Processes)> {
        ensure!(
            ACCOUNTS.is_multiple_of(machines),
            "{machines} machines cannot share {ACCOUNTS} accounts equally: choose a divisor"
        );
        let mut processes = Processes::new("KILL")?;
        let address = start_node(program, &mut processes, 0, None).await?;
        for node in 1..nodes {
            start_node(program, &mut processes, node, Some(&address)).await?;
        }
        let client = Client::connect([&address]).await?.with_timeout(Duration::from_secs(300));
        let digest = client.push_module("bank", guest.component.clone().into(), |_| {}).await?.digest;
        let create = async |number| client.create_machine(&machine(number), &digest.to_string(), "").await;
        let created = stream::iter(0..machines).map(create).buffer_unordered(CREATIONS);
        created.try_for_each(async |_| Ok(())).await?;
        let is_ready = async || {
            let replicas = client.verify_machine(&machine(0)).await?.replicas;
            let agreeing = replicas.iter().filter(|replica| replica.standing.is_ok()).count();
            ensure!(agreeing == nodes.min(3), "only {agreeing} replicas agree");
            Ok(client.transfer_leader(Some(&machine(0)), "n0").await?)
        };
        processes.wait_for(is_ready).await?;
        Ok((Cluster { address, machines, is_typed: guest.language.is_some(), has_keys: false }, processes))
    }

    pub async fn connect(&self) -> Result<Connection> {
        let client = Client::connect([&self.address]).await?.with_leader_hints();
        Ok(Connection { cluster: self.clone(), client, commands: None, queries: None })
    }

    /// The machine and the input of a request.
    fn encode(&self, request: Request) -> (String, Vec<u8>) {
        let plain = |amount: i64, source: &str, target: &str| {
            [&amount.to_be_bytes()[..], &[source.len() as u8], source.as_bytes(), target.as_bytes()].concat()
        };
        let (Request::Open(number) | Request::Balance(number) | Request::Transfer { source: number, .. }) =
            request;
        let name = account(number);
        let input = match (request, self.is_typed) {
            (Request::Open(_), false) => plain(OPENING_BALANCE, "", &name),
            (Request::Transfer { target, amount, .. }, false) => plain(amount, &name, &account(target)),
            (Request::Balance(_), false) => name.into(),
            (Request::Open(_), true) => {
                format!(r#"{{"deposit":{{"account":"{name}","amount":"{OPENING_BALANCE}"}}}}"#).into()
            }
            (Request::Transfer { target, amount, .. }, true) => {
                let target = account(target);
                format!(r#"{{"transfer":{{"source":"{name}","target":"{target}","amount":"{amount}"}}}}"#)
                    .into()
            }
            (Request::Balance(_), true) => format!(r#"{{"balance":{{"account":"{name}"}}}}"#).into(),
        };
        (machine(number % self.machines), input)
    }

    /// The balance in an answer.
    fn decode(&self, answer: &[u8]) -> Result<i64> {
        let balance = match self.is_typed {
            true => std::str::from_utf8(answer)?.trim_matches('"').parse().ok(),
            false => answer.try_into().ok().map(i64::from_be_bytes),
        };
        balance.with_context(|| format!("no balance: {}", answer.escape_ascii()))
    }

    fn applied(&self, applied: Applied) -> Result<i64> {
        match applied.outcome {
            Outcome::Ok(answer) => self.decode(&answer),
            other => bail!("the command failed: {other:?}"),
        }
    }

    fn answered(&self, response: QueryResponse) -> Result<i64> {
        match response.outcome {
            Ok(answer) => self.decode(&answer),
            Err(refusal) => bail!("the query failed: {refusal:?}"),
        }
    }
}

fn machine(number: usize) -> String {
    format!("bank{number}")
}

/// Starts a node, and returns its client address.
async fn start_node(
    program: &Path,
    processes: &mut Processes,
    number: usize,
    join: Option<&str>,
) -> Result<String> {
    let mut command = Command::new(program);
    command.args(["serve", "--json", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--http"]);
    command.args(["127.0.0.1:0", "--name", &format!("n{number}"), "--data-dir"]);
    command.arg(processes.directory().join(number.to_string()));
    match join {
        Some(address) => command.args(["--join", address]),
        None => {
            let data = processes.directory().join(number.to_string());
            // Releases before `init` fail here, and found their cluster by --bootstrap.
            Command::new(program).args(["init", "--data-dir"]).arg(data).output()?;
            command.args(["--bootstrap", "--no-machine"])
        }
    };
    processes.spawn(&mut command)?;
    let address = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        line["ready"]["client"].as_str().map(str::to_owned)
    };
    processes.wait_for(async || processes.output()?.lines().find_map(address).context("not ready")).await
}

impl Connection {
    pub async fn call(&self, request: Request) -> Result<i64> {
        let (machine, input) = self.cluster.encode(request);
        match request {
            Request::Balance(_) => {
                self.cluster.answered(self.client.query(&machine, input, Consistency::Linearizable).await?)
            }
            _ if self.cluster.has_keys => {
                let key = format!("{:036x}", fastrand::u128(..));
                self.cluster.applied(self.client.apply_idempotent(&machine, input, &key).await?)
            }
            _ => self.cluster.applied(self.client.apply(&machine, input).await?),
        }
    }

    pub async fn pipeline(&mut self, requests: &[Request]) -> Result<()> {
        let inputs = requests.iter().map(|&request| self.cluster.encode(request));
        if let Request::Balance(_) = requests[0] {
            let (sender, answers) = match &mut self.queries {
                Some(stream) => stream,
                none => none.insert(self.client.query_stream().await?),
            };
            for (machine, input) in inputs {
                sender.send(0, &machine, input, Consistency::Linearizable).await?;
            }
            for _ in requests {
                self.cluster.answered(answers.next().await?.context("the stream has ended")?.1?)?;
            }
        } else if self.cluster.has_keys {
            try_join_all(requests.iter().map(|&request| self.call(request))).await?;
        } else {
            let (sender, answers) = match &mut self.commands {
                Some(stream) => stream,
                none => none.insert(self.client.apply_stream().await?),
            };
            for (machine, input) in inputs {
                sender.send(0, &machine, input).await?;
            }
            for _ in requests {
                self.cluster.applied(answers.next().await?.context("the stream has ended")?.1?)?;
            }
        }
        Ok(())
    }
}
