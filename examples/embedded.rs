//! Runs a node inside a program: counts the program's starts, and serves clients until Ctrl-C.
//!
//!     cargo run --example embedded -- /tmp/embedded 127.0.0.1:7070

use std::error::Error;
use std::path::Path;

use statehouse::{Client, Listen, NodeConfig, Server, Service, ServiceOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [data_dir, address] = arguments.as_slice() else {
        return Err("usage: embedded DATA_DIR HOST:PORT".into());
    };
    run(Path::new(data_dir), address, tokio::signal::ctrl_c()).await
}

/// Serves at `address` until `stop` completes.
pub async fn run(data_dir: &Path, address: &str, stop: impl Future) -> Result<(), Box<dyn Error>> {
    // An empty directory begins a new cluster, with the key-value machine `kv`.
    let server = Server::bind(&Listen { client: address.into(), ..Listen::default() }).await?;
    let config = NodeConfig { bootstrap: true, ..NodeConfig::new(data_dir, "embedded") };
    let service = Service::start(server, config, ServiceOptions::default()).await?;
    let address = service.addresses().client.to_string();

    // The version of a key counts its writes.
    let client = Client::new([&address])?;
    let kv = client.kv("kv");
    kv.put("address", address.as_str()).await?;
    let starts = kv.get("address").await?.map_or(0, |pair| pair.version);
    kv.close().await?;
    println!("start {starts}: serving at {address}");

    for finding in client.diagnose().await?.findings {
        println!("{}: {}", finding.check.verdict(), finding.check.problem);
    }
    Ok(service.run_until(stop).await?)
}
