//! Uploads a counter, creates the machine `sum`, and adds to it: each command exactly once, also if a node
//! fails meanwhile. Needs a running node, such as `statehouse dev`.
//!
//!     cargo run --example machine -- 127.0.0.1:7070 guests/counter/counter.component.wasm

use std::error::Error;

use statehouse::{Client, Consistency, Outcome, SessionOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [addresses, component] = arguments.as_slice() else {
        return Err("usage: machine HOST:PORT[,HOST:PORT...] COMPONENT".into());
    };
    run(&Client::connect(addresses.split(',')).await?, std::fs::read(component)?).await
}

/// Adds the numbers from 1 to 10 to the machine `sum`, which is created unless it exists.
pub async fn run(client: &Client, component: Vec<u8>) -> Result<(), Box<dyn Error>> {
    let module = client.push_module("counter", component.into(), |_bytes_sent| {}).await?;
    match client.create_machine("sum", &module.digest.to_string(), "").await {
        Ok(_) | Err(statehouse::Error::AlreadyExists(_)) => {}
        Err(why) => return Err(why.into()),
    }

    let session = client.session("sum", SessionOptions::default()).await?;
    for number in 1..=10 {
        match session.apply(number.to_string()).await?.outcome {
            Outcome::Ok(sum) => println!("+ {number} = {}", sum.escape_ascii()),
            Outcome::Refused(refusal) => return Err(refusal.message.into()),
            Outcome::Host(code) => return Err(format!("the host ended the command: {code:?}").into()),
        }
    }
    session.close().await?;

    let response = client.query("sum", "", Consistency::Linearizable).await?;
    let sum = response.outcome.map_err(|refusal| refusal.message)?;
    println!("the sum is {} at revision {}", sum.escape_ascii(), response.revision);
    Ok(())
}
