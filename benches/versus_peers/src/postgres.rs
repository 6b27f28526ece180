//! The bank as stored functions in PostgreSQL, with synchronous commits. With standbys, one of them must have
//! synced each commit.

use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tokio_postgres::{Client, NoTls, Statement};

use crate::bank::{OPENING_BALANCE, Request, account};
use crate::process::{Processes, free_port, run};

/// The user and group `nobody`.
const NOBODY: u32 = 65_534;

const SCHEMA: &str = "
CREATE TABLE accounts (name text PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 70);
CREATE FUNCTION transfer(source text, target text, amount bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE remaining bigint;
BEGIN
  -- In order, so that two transfers never deadlock.
  PERFORM FROM accounts WHERE name IN (source, target) ORDER BY name FOR UPDATE;
  UPDATE accounts SET balance = balance - amount WHERE name = source AND balance >= amount
    RETURNING balance INTO STRICT remaining;
  UPDATE accounts SET balance = balance + amount WHERE name = target;
  RETURN remaining;
END $$";

/// A primary with its standbys.
#[derive(Clone)]
pub struct Postgres {
    port: u16,
}

pub struct Connection {
    client: Client,
    transfer: Statement,
    balance: Statement,
}

impl Postgres {
    pub async fn start(nodes: usize) -> Result<(Postgres, Processes)> {
        let mut processes = Processes::new("QUIT")?;
        let directory = processes.directory().to_owned();
        let is_root = directory.metadata()?.uid() == 0;
        if is_root {
            chown(&directory, Some(NOBODY), Some(NOBODY))?;
        }
        let command = |program: &str, node: usize| {
            let mut command = Command::new(program);
            command.current_dir(&directory).arg("-D").arg(directory.join(node.to_string()));
            if is_root {
                command.uid(NOBODY).gid(NOBODY);
            }
            command
        };
        let postgres = Postgres { port: free_port()? };
        for node in 0..nodes {
            let port = if node == 0 { postgres.port } else { free_port()? };
            match node {
                0 => run(command("initdb", node).args(["-U", "bank", "-A", "trust", "--locale=C"]))?,
                _ => {
                    run(command("pg_basebackup", node).args(["-R", "-c", "fast", "-d", &postgres.address()]))?
                }
            };
            let mut server = command("postgres", node);
            server.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-k", "", "-N", "250"]);
            if nodes > 1 {
                server.args(["-c", "synchronous_standby_names=ANY 1 (*)"]);
            }
            processes.spawn(&mut server)?;
            processes.wait_for(async || postgres.check_standbys(node).await).await?;
        }
        postgres.client().await?.batch_execute(SCHEMA).await?;
        Ok((postgres, processes))
    }

    fn address(&self) -> String {
        format!("host=127.0.0.1 port={} user=bank dbname=postgres", self.port)
    }

    async fn check_standbys(&self, count: usize) -> Result<()> {
        let query = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
        ensure!(self.client().await?.query(query, &[]).await?.len() == count, "not {count} standbys");
        Ok(())
    }

    async fn client(&self) -> Result<Client> {
        let (client, connection) = tokio_postgres::connect(&self.address(), NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    pub async fn connect(&self) -> Result<Connection> {
        let client = self.client().await?;
        let transfer = client.prepare("SELECT transfer($1, $2, $3)").await?;
        let balance = client.prepare("SELECT balance FROM accounts WHERE name = $1").await?;
        Ok(Connection { client, transfer, balance })
    }
}

impl Connection {
    pub async fn call(&self, request: Request) -> Result<i64> {
        let row = match request {
            Request::Open(number) => {
                let insert = "INSERT INTO accounts VALUES ($1, $2) RETURNING balance";
                self.client.query_one(insert, &[&account(number), &OPENING_BALANCE]).await
            }
            Request::Transfer { source, target, amount } => {
                self.client.query_one(&self.transfer, &[&account(source), &account(target), &amount]).await
            }
            Request::Balance(number) => self.client.query_one(&self.balance, &[&account(number)]).await,
        };
        Ok(row?.try_get(0)?)
    }

    /// The library pipelines concurrent calls. Each is a transaction of its own.
    pub async fn pipeline(&self, requests: &[Request]) -> Result<()> {
        try_join_all(requests.iter().map(|&request| self.call(request))).await.map(drop)
    }
}
