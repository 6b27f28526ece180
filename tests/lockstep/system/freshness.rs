//! A step in which live queries must show the present time, although their machine gets no commands.

use std::time::{Duration, Instant};

use statehouse::{Consistency, Error, QueryResponse};

use super::System;
use super::trial::{Trial, finish};
use crate::harness::queries::TIME;

const CLOCK: &str = "clock";

/// After an election, the time at followers stood still for as long as the machine had been idle.
const IDLE: Duration = Duration::from_secs(15);

fn time_ms(answer: Option<Result<QueryResponse, Error>>) -> u64 {
    let answer = answer.expect("the subscription goes on").expect("it is served").outcome.expect("an answer");
    String::from_utf8_lossy(&answer).parse().expect("a number")
}

pub fn check_answers(system: &mut System) {
    let mut trial = Trial::begin(system);
    trial.create(CLOCK, &trial.module_with("clock.wasm", TIME));
    let (follower, next) = (trial.others()[0], trial.others()[1]);
    let transfer = |name: &str| format!("member transfer-leader --machine {CLOCK} --to {name}");
    trial.system.operator.run(&transfer(&trial.name));
    let client = trial.client_from(follower);

    finish(async {
        let mut earlier = Vec::new();
        for _ in 0..5 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let plain_ms = time_ms(Some(client.query(CLOCK, "", Consistency::Linearizable).await));
            let mut query = client.live(CLOCK).subscribe("", None);
            assert!(
                time_ms(query.next().await) >= plain_ms,
                "a first answer is older than a query before it"
            );
            earlier.push(query);
        }
    });

    let mut query = client.live(CLOCK).subscribe("", Some(Duration::from_millis(200)));
    let (first_ms, begun) = (time_ms(finish(query.next())), Instant::now());
    std::thread::sleep(IDLE);
    trial.system.operator.run(&transfer(trial.system.cluster.name(next)));
    let (goal_ms, elected) = (first_ms + begun.elapsed().as_millis() as u64 + 1_000, Instant::now());
    finish(async { while time_ms(query.next().await) < goal_ms {} });
    assert!(elected.elapsed() < IDLE / 2, "the time has stood still for {:?}", elected.elapsed());
    trial.end();
}
