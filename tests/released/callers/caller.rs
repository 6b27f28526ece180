//! `caller ADDRESS MACHINE` moves money, and prints both balances and the amount in a refusal.

use tally_client::statehouse::Client;
use tally_client::{CallError, Failure, TallyClient};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let tally = TallyClient::for_machine(Client::new([arguments[1].as_str()])?, arguments[2].as_str());
    let left = tally.transfer("A", "B", 30).await?;
    let received = tally.balance("B").await?.ok_or("B has no account")?;
    match tally.deposit("A", -1).await {
        Err(CallError::Failed(Failure::BadAmount(amount))) => println!("{left} {received} {amount}"),
        other => return Err(format!("expected a refusal: {other:?}").into()),
    }
    Ok(tally.close().await?)
}
