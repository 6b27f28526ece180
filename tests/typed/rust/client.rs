//! `client ADDRESS MACHINE`: tests the generated client against a node with a new machine of 10 seats.

use std::time::Duration;

use seats_client::statehouse::{Client, Consistency, Error, Revision, SessionOptions};
use seats_client::{Booking, CallError, Event, Failure, SeatsClient, connection};

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Time limit for all tests together.
const TIMEOUT: Duration = Duration::from_secs(120);

fn sold(seat: u32, customer: &str) -> Booking {
    Booking { seat, customer: customer.into(), sold: true }
}

async fn errors_are_typed(hall: &SeatsClient) -> Outcome {
    assert_eq!(hall.buy(1, "ann").await?, 1);
    let taken = hall.buy(1, "bob").await.expect_err("the seat is sold");
    assert!(matches!(&taken, CallError::Failed(Failure::Taken(owner)) if owner == "ann"), "{taken}");
    assert!(!taken.may_have_been_applied());
    assert!(matches!(hall.buy(11, "bob").await, Err(CallError::Failed(Failure::UnknownSeat(11)))));
    Ok(())
}

async fn a_key_applies_a_command_once(hall: &SeatsClient) -> Outcome {
    let first = hall.buy(2, "bob").idempotency_key("order-1").answer().await?;
    assert_eq!(hall.buy(2, "bob").idempotency_key("order-1").answer().await?, first);
    let reused = hall.buy(3, "bob").idempotency_key("order-1").await;
    assert!(matches!(reused, Err(CallError::Request(Error::KeyReused(_)))), "{reused:?}");
    Ok(())
}

async fn queries_page_with_any_consistency(hall: &SeatsClient) -> Outcome {
    let min_index = hall.buy(3, "\"é\"\n").answer().await?.index;
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Local { min_index }] {
        assert_eq!(hall.bookings(None, 2).consistency(consistency).await?, [sold(1, "ann"), sold(2, "bob")]);
        assert_eq!(hall.bookings(Some(2), 2).consistency(consistency).await?, [sold(3, "\"é\"\n")]);
    }
    Ok(())
}

async fn watches_select_typed_events(hall: &SeatsClient) -> Outcome {
    let mut past = hall.watch().prefix("2").from(Revision(1)).await?;
    assert_eq!(past.next().await?.event, Event::Sold(sold(2, "bob")));
    let mut watch = hall.watch().key("5").await?;
    hall.buy(4, "eve").await?;
    let revision = hall.hold(5, "eve", 1).answer().await?.revision;
    let (held, released) = (watch.next().await?, watch.next().await?);
    assert_eq!((held.key.as_str(), held.revision), ("5", revision));
    assert_eq!(held.event, Event::Held(Booking { sold: false, ..sold(5, "eve") }));
    assert_eq!(released.event, Event::Released(5));
    assert!(released.time_ms >= held.time_ms + 1_000);
    Ok(())
}

async fn live_queries_are_typed(hall: &SeatsClient) -> Outcome {
    let mut last = hall.bookings(Some(8), 2).live();
    assert_eq!(last.next().await.transpose()?, Some(Vec::new()));
    hall.buy(10, "ann").await?;
    assert_eq!(last.next().await.transpose()?, Some(vec![sold(10, "ann")]));
    hall.buy(9, "bob").await?;
    assert_eq!(last.caught_up().await?, [sold(9, "bob"), sold(10, "ann")]);
    Ok(())
}

async fn a_lease_reports_its_loss(hall: &SeatsClient, client: &Client, machine: &str) -> Outcome {
    let lease = hall.keep_lease(Duration::from_secs(6)).await?;
    client.revoke_lease(machine, lease.id()).await?;
    assert!(matches!(lease.ended().await, Error::NotFound(_)));
    Ok(())
}

async fn an_outdated_client_gets_clear_errors(client: &Client, machine: &str) {
    let connection = connection::Connection::new(client.clone(), machine, SessionOptions::default());
    let unknown = connection.command::<(), Failure>("refund", |_| ()).await;
    assert!(matches!(&unknown, Err(CallError::Refused(refusal)) if refusal.code == 2), "{unknown:?}");
    let changed = connection.query::<u32, ()>("bookings", |to| to.field("limit", &1_u32)).await;
    assert!(matches!(changed, Err(CallError::Unreadable(_))), "{changed:?}");
}

async fn test(address: &str, machine: &str) -> Outcome {
    let client = Client::new([address])?;
    let hall = SeatsClient::for_machine(client.clone(), machine);
    assert_eq!(seats_client::configuration(10), br#"{"seats":10}"#);
    errors_are_typed(&hall).await?;
    a_key_applies_a_command_once(&hall).await?;
    queries_page_with_any_consistency(&hall).await?;
    watches_select_typed_events(&hall).await?;
    a_lease_reports_its_loss(&hall, &client, machine).await?;
    an_outdated_client_gets_clear_errors(&client, machine).await;
    hall.close().await?;
    assert_eq!(hall.buy(6, "ann").await?, 5, "a command after `close` opens a new session");
    live_queries_are_typed(&hall).await?;
    Ok(hall.close().await?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, machine] = arguments.as_slice() else { return Err("usage: client ADDRESS MACHINE".into()) };
    tokio::time::timeout(TIMEOUT, test(address, machine)).await?
}
