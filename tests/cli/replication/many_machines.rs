//! Clusters with so many machines that idle ones are parked, and wake in turn after a start.

use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use statehouse::{Client, Consistency, Outcome};

use crate::harness::cluster::ThreeNodes;
use crate::harness::process::component;
use crate::harness::wait::Wait;

const MACHINES: usize = 1_300;
const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(200);

async fn for_each_machine(step: usize, work: impl AsyncFn(String)) {
    let names = (0..MACHINES).step_by(step).map(|number| format!("m{number:04}"));
    stream::iter(names).for_each_concurrent(32, |name| work(name)).await;
}

#[test]
fn idle_machines_keep_their_state_and_end_their_leases_through_a_failover_and_restarts() {
    let (mut cluster, runtime) = (ThreeNodes::start_empty(&[]), tokio::runtime::Runtime::new().unwrap());
    let connect = |cluster: &ThreeNodes, number| {
        let _inside = runtime.enter();
        Client::new([&cluster.node(number).client]).unwrap().with_timeout(Duration::from_secs(120))
    };
    let add = |client: Client, sum: &'static str| {
        runtime.block_on(for_each_machine(13, async |name| {
            // A busy computer can have an election at any time.
            let outcome = client.apply_idempotent(&name, "add 1", sum).await.unwrap().outcome;
            assert_eq!(outcome, Outcome::Ok(sum.into()), "{name}");
        }));
    };
    let client = connect(&cluster, 0);
    let module = cluster.node(0).run(["module", "push", &component("courier")]).ok().trim().to_owned();
    runtime.block_on(for_each_machine(1, async |name| {
        client.create_machine(&name, &module, "").await.unwrap();
    }));
    add(connect(&cluster, 1), "1");
    WAIT.until("the reports count each sleeping group", || {
        let reports =
            Vec::from_iter(runtime.block_on(client.survey()).unwrap().into_iter().flat_map(|it| it.report));
        let groups = MACHINES as u64 + 1;
        reports.len() == 3
            && reports.iter().map(|report| report.leading).sum::<u64>() == groups
            && reports.iter().all(|report| report.groups == groups && report.asleep >= groups - 1)
    });

    cluster.kill(2);
    runtime.block_on(for_each_machine(13, async |name| {
        let count = async || client.query(&name, "count", Consistency::Linearizable).await;
        WAIT.until_async("a leader is elected", async || count().await.is_ok()).await;
    }));
    add(connect(&cluster, 0), "2");
    cluster.restart(2);
    add(connect(&cluster, 2), "3");

    let last = format!("m{:04}", MACHINES - 1);
    runtime.block_on(client.grant_lease(&last, Duration::from_secs(3), None)).unwrap();
    (0..3).for_each(|number| cluster.kill(number));
    cluster.restart_all(0..3);
    let client = connect(&cluster, 1);
    WAIT.until("the lease ends", || runtime.block_on(client.leases(&last)).is_ok_and(|left| left.is_empty()));
    add(client, "4");
}
