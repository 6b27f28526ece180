//! The bank as Lua functions in Valkey, with `appendfsync always`. With replicas, each call or pipeline ends
//! with `WAIT 1`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use redis::aio::MultiplexedConnection;

use crate::bank::{ACCOUNTS, OPENING_BALANCE, Request, account};
use crate::load::Shape;
use crate::process::{Processes, free_port, run};

const FUNCTIONS: &str = r"#!lua name=bank
redis.register_function('transfer', function(keys, args)
  local amount = tonumber(args[1])
  local source = tonumber(redis.call('GET', keys[1]))
  local target = tonumber(redis.call('GET', keys[2]))
  if source < amount then return redis.error_reply('too little') end
  if keys[1] == keys[2] then return source end
  redis.call('SET', keys[1], source - amount)
  redis.call('SET', keys[2], target + amount)
  return source - amount
end)
redis.register_function{function_name = 'balance', flags = {'no-writes'}, callback = function(keys)
  return redis.call('GET', keys[1])
end}";

/// A primary with its replicas.
#[derive(Clone)]
pub struct Valkey {
    port: u16,
    has_replicas: bool,
}

pub struct Connection {
    connection: MultiplexedConnection,
    has_replicas: bool,
}

impl Valkey {
    pub async fn start(nodes: usize) -> Result<(Valkey, Processes)> {
        let mut processes = Processes::new("KILL")?;
        let valkey = Valkey { port: free_port()?, has_replicas: nodes > 1 };
        for node in 0..nodes {
            let directory = processes.directory().join(node.to_string());
            std::fs::create_dir(&directory)?;
            let port = if node == 0 { valkey.port } else { free_port()? };
            let mut command = Command::new("valkey-server");
            command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(directory);
            command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
            command.args(["--repl-diskless-sync-delay", "0"]);
            if node > 0 {
                command.args(["--replicaof", "127.0.0.1", &valkey.port.to_string()]);
            }
            processes.spawn(&mut command)?;
            processes.wait_for(async || valkey.check_replicas(node).await).await?;
        }
        let mut connection = valkey.connect().await?.connection;
        redis::cmd("FUNCTION").arg("LOAD").arg(FUNCTIONS).exec_async(&mut connection).await?;
        Ok((valkey, processes))
    }

    /// The rate of transfers that Valkey's own generator reaches, on accounts of its own. It waits for no
    /// replica.
    pub fn benchmark(&self, shape: Shape, requests: usize) -> Result<f64> {
        let (Shape::Calls { clients, tasks: depth } | Shape::Pipelined { clients, depth }) = shape;
        let address = ["-h", "127.0.0.1", "-p", &self.port.to_string()];
        let open = format!(
            "for n = 0, {ACCOUNTS} do redis.call('SET', string.format('%012d', n), {OPENING_BALANCE}) end"
        );
        run(Command::new("valkey-cli").args(address).args(["-e", "EVAL", &open, "0"]))?;
        let load = format!(
            "--csv -c {clients} -P {depth} -n {requests} -r {ACCOUNTS} \
             FCALL transfer 2 __rand_int__ __rand_int__ 1"
        );
        let table = run(Command::new("valkey-benchmark").args(address).args(load.split(' ')))?;
        let rate = table.lines().last().and_then(|row| row.split(',').nth(1)?.trim_matches('"').parse().ok());
        rate.with_context(|| format!("valkey-benchmark printed no rate: {table}"))
    }

    async fn check_replicas(&self, count: usize) -> Result<()> {
        let mut connection = self.connect().await?.connection;
        let info: String = redis::cmd("INFO").arg("replication").query_async(&mut connection).await?;
        ensure!(info.matches("state=online").count() == count, "not {count} replicas: {info}");
        Ok(())
    }

    pub async fn connect(&self) -> Result<Connection> {
        let client = redis::Client::open(("127.0.0.1", self.port))?;
        let tcp = redis::io::tcp::TcpSettings::default().set_nodelay(true);
        let config = redis::AsyncConnectionConfig::new().set_tcp_settings(tcp);
        let connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Connection { connection, has_replicas: self.has_replicas })
    }
}

impl Connection {
    pub async fn call(&self, request: Request) -> Result<i64> {
        Ok(self.send(&[request]).await?[0])
    }

    pub async fn pipeline(&self, requests: &[Request]) -> Result<()> {
        self.send(requests).await.map(drop)
    }

    async fn send(&self, requests: &[Request]) -> Result<Vec<i64>> {
        let mut pipeline = redis::Pipeline::with_capacity(requests.len() + 1);
        for request in requests {
            match *request {
                Request::Open(number) => pipeline.cmd("INCRBY").arg(account(number)).arg(OPENING_BALANCE),
                Request::Transfer { source, target, amount } => {
                    pipeline.cmd("FCALL").arg(("transfer", 2, account(source), account(target), amount))
                }
                Request::Balance(number) => pipeline.cmd("FCALL_RO").arg(("balance", 1, account(number))),
            };
        }
        if self.has_replicas && !matches!(requests[0], Request::Balance(_)) {
            pipeline.cmd("WAIT").arg((1, 0));
        }
        Ok(pipeline.query_async(&mut self.connection.clone()).await?)
    }
}
