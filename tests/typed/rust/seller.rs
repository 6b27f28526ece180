//! `seller ADDRESSES MACHINE CUSTOMER SEATS`: tries to buy every seat, and reports the sales that it sees.

use std::error::Error;
use std::hash::{DefaultHasher, Hash, Hasher};

use seats_client::statehouse::Client;
use seats_client::statehouse::id::Revision;
use seats_client::statehouse::tls::TlsFiles;
use seats_client::{CallError, Event, Failure, SeatsClient};

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [addresses, machine, customer, count] = arguments.as_slice() else {
        return Err("usage: seller ADDRESSES MACHINE CUSTOMER SEATS".into());
    };
    let count: u32 = count.parse()?;
    let authorities = std::env::var_os("SELLER_CA").into_iter().map(Into::into).collect();
    let mut client = Client::secure(addresses.split(','), TlsFiles { authorities, ..TlsFiles::default() })?;
    if let Ok(user) = std::env::var("SELLER_USER") {
        client = client.with_password(&user, &std::env::var("SELLER_PASSWORD")?);
    }
    let hall = SeatsClient::for_machine(client, machine);
    let mut watch = hall.watch().from(Revision(1)).await?;
    let sales = tokio::spawn(async move {
        let mut sales = Vec::new();
        while sales.len() < count as usize {
            if let Event::Sold(booking) = watch.next().await?.event {
                sales.push(format!("[{},{:?}]", booking.seat, booking.customer));
            }
        }
        Ok::<_, CallError>(sales)
    });
    println!("ready");
    std::io::stdin().read_line(&mut String::new())?;

    let mut seats: Vec<u32> = (1..=count).collect();
    seats.sort_by_cached_key(|seat| {
        let mut hasher = DefaultHasher::new();
        (customer, seat).hash(&mut hasher);
        hasher.finish()
    });
    for seat in seats {
        match hall.buy(seat, customer).await {
            Ok(_) => println!("won {seat}"),
            Err(CallError::Failed(Failure::Taken(_))) => {}
            Err(error) => return Err(error.into()),
        }
    }
    println!("events [{}]", sales.await??.join(","));
    Ok(hall.close().await?)
}
