//! Tests of messages: their order, the limits, lost connections, and silent nodes.

use super::*;

#[test]
fn messages_of_all_groups_arrive_in_order() {
    run(async {
        const COUNT: u64 = 20_000;
        let [(_, one), (host, _two)] = pair(config(ONE), config(TWO)).await;
        for first in (0..COUNT).step_by(10) {
            one.send((first..first + 10).map(|number| numbered(TWO, number % 7, number)).collect());
        }
        let messages = host.wait_for_messages(COUNT as usize).await;
        assert!(messages.iter().all(|(from, ..)| *from == ONE));
        assert!(messages.iter().map(|(.., message)| number_of(message)).eq(0..COUNT));
        assert!(messages.iter().all(|(_, group, message)| group.0 == number_of(message) % 7));
        let counters = peer(&one, TWO);
        assert_eq!((counters.messages_dropped, counters.queued_bytes), (0, 0));
        assert!(
            counters.frames_sent < COUNT / 5,
            "{} frames: messages do not share them",
            counters.frames_sent
        );
    });
}

#[test]
fn threads_that_send_at_once_keep_their_own_order() {
    run(async {
        const COUNT: u64 = 5_000;
        let [(_, one), (host, _two)] = pair(config(ONE), config(TWO)).await;
        connected(&one, TWO).await;
        std::thread::scope(|scope| {
            for group in 0..4 {
                let one = &one;
                scope.spawn(move || {
                    (0..COUNT).for_each(|number| one.send(vec![numbered(TWO, group, number)]))
                });
            }
        });
        let messages = host.wait_for_messages(4 * COUNT as usize).await;
        for group in 0..4 {
            let of_group = messages.iter().filter(|(_, found, _)| found.0 == group);
            assert!(of_group.map(|(.., message)| number_of(message)).eq(0..COUNT), "group {group}");
        }
    });
}

#[test]
fn large_appends_go_whole_or_in_pieces_and_one_entry_over_the_limit_is_dropped_alone() {
    run(async {
        const LIMIT: usize = 1 << 20;
        let small = |node| NetConfig { frame_bytes_max: LIMIT, ..config(node) };
        let [(_, one), (host, _two)] = pair(small(ONE), config(TWO)).await;
        // More than the buffers of a socket hold, so that the pump writes the rest.
        let large = [append(TWO, 3, 900_000), append(TWO, 1, LIMIT), append(TWO, 200, 100_000)];
        one.send(large.clone().into());
        one.send(vec![numbered(TWO, 9, 77)]);
        let expected = entries_of(&large[0].message).iter().chain(entries_of(&large[2].message));
        let messages = host
            .wait("the last message", |seen| {
                let last = seen.messages.last().is_some_and(|(_, group, _)| group.0 == 9);
                last.then(|| seen.messages.clone())
            })
            .await;
        let found = messages.iter().flat_map(|(.., message)| entries_of(message));
        assert!(found.eq(expected));
        assert_eq!(peer(&one, TWO).messages_dropped, 1);
    });
}

#[test]
fn a_peer_with_a_smaller_limit_gets_smaller_frames() {
    run(async {
        let small = NetConfig { frame_bytes_max: 128 << 10, ..config(TWO) };
        let [(_, one), (host, _two)] = pair(config(ONE), small).await;
        one.send(vec![append(TWO, 10, 100_000), numbered(TWO, 9, 1)]);
        let messages = host.wait_for_messages(11).await;
        assert_eq!(number_of(&messages[10].2), 1);
        assert_eq!(peer(&one, TWO).connects, 1);
    });
}

#[test]
fn messages_over_the_bound_are_dropped_and_counted() {
    run(async {
        // The listener does not answer the handshake, so everything stays in the queue.
        let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (_, one) = start(NetConfig { queue_bytes_max: 10_000, ..config(ONE) }).await;
        one.locate(TWO, Some(mute.local_addr().unwrap().to_string()));
        one.send((0..10).map(|_| append(TWO, 1, 2_000)).collect());
        let counters = peer(&one, TWO);
        assert_eq!(counters.messages_dropped, 6);
        assert!((8_000..=10_000).contains(&counters.queued_bytes), "{}", counters.queued_bytes);
        one.send(vec![numbered(NodeId(9), 1, 1)]);
        assert_eq!(one.counters().unlocated_dropped, 1);
    });
}

#[test]
fn a_peer_that_comes_back_is_found_again() {
    run(async {
        let [(_, one), (_, two)] = pair(config(ONE), config(TWO)).await;
        connected(&one, TWO).await;
        let address = two.address().to_string();
        two.shutdown().await;
        drop(two);
        let trouble = until("the end", || peer(&one, TWO).trouble).await;
        // The peer sends a farewell, and then its address refuses connections.
        assert!(trouble.contains("shutting down") || trouble.contains("connect"), "{trouble}");
        // Messages are dropped, at the latest once an attempt to connect has failed.
        until("a dropped message", || {
            one.send(vec![numbered(TWO, 1, 1)]);
            (peer(&one, TWO).messages_dropped > 0).then_some(())
        })
        .await;
        let (host, two) = start(NetConfig { listen: address, ..config(TWO) }).await;
        two.locate(ONE, Some(one.advertised().to_owned()));
        connected(&one, TWO).await;
        one.send(vec![numbered(TWO, 1, 2)]);
        let messages = host.wait_for_messages(1).await;
        assert_eq!(number_of(&messages.last().unwrap().2), 2);
        assert_eq!(peer(&one, TWO).connects, 2);
    });
}

#[test]
fn a_node_that_falls_silent_is_reported_once_each_time() {
    run(async {
        // The data that TWO sends passes a proxy that can stall.
        let ([_two, (host, one)], proxy) = proxied_pair(alert(TWO), alert(ONE)).await;
        for times in 1..=2 {
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            assert_eq!(host.seen.lock().silent.len(), times - 1, "data arrived all the time");
            proxy.hold(true);
            host.wait("its silence", |seen| (seen.silent.len() >= times).then_some(())).await;
            assert!(peer(&one, TWO).silent);
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            assert_eq!(host.seen.lock().silent, vec![TWO; times], "the silence was reported again");
            proxy.hold(false);
            until("news", || (!peer(&one, TWO).silent).then_some(())).await;
        }
        // A node that was forgotten is not reported as silent.
        one.locate(TWO, None);
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        assert_eq!(host.seen.lock().silent.len(), 2);
    });
}

#[test]
fn a_link_on_which_nothing_comes_back_is_made_again() {
    run(async {
        let ([(_, one), (host, _two)], proxy) = proxied_pair(alert(ONE), alert(TWO)).await;
        proxy.hold(true);
        let trouble = until("the end", || peer(&one, TWO).trouble).await;
        assert!(trouble.contains("did not respond for"), "{trouble}");
        proxy.hold(false);
        connected(&one, TWO).await;
        one.send(vec![numbered(TWO, 1, 5)]);
        assert_eq!(number_of(&host.wait_for_messages(1).await[0].2), 5);
    });
}

#[test]
fn an_idle_link_outlasts_every_timeout() {
    run(async {
        let [(host, one), (_, two)] = pair(alert(ONE), alert(TWO)).await;
        connected(&one, TWO).await;
        connected(&two, ONE).await;
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        assert_eq!((peer(&one, TWO).connects, peer(&two, ONE).connects), (1, 1));
        assert!(host.seen.lock().silent.is_empty());
        let counters = peer(&one, TWO);
        assert!((10..=200).contains(&counters.frames_sent), "{} frames", counters.frames_sent);
    });
}
