//! Patches: their size and correctness, shared encodings, their memory, and the bases that a stream may use.

use futures_util::future::join_all;
use statehouse::Client;
use statehouse_internal_client::messages::patch;

use super::stream::{Subscriber, soon};
use super::{MY_NOTE, apply, metric, serve};
use crate::harness::process::{Node, component};
use crate::harness::random::Random;
use crate::harness::wait::SOON;
use crate::users::{add, enable};

/// A list whose rows differ only in a number.
pub struct RowList {
    numbers: Vec<u64>,
    filler: String,
}

impl RowList {
    pub fn new(rows: u64, filler_bytes: usize) -> RowList {
        let filler = "title=a lot;open=true;".chars().cycle().take(filler_bytes).collect();
        RowList { numbers: (1_000..1_000 + rows).collect(), filler }
    }

    /// Changes, inserts, deletes or moves one row.
    pub fn edit(&mut self, random: &mut Random) {
        let rows = self.numbers.len();
        let (at, new) = (random.below(rows as u64) as usize, 10_000 + random.below(1 << 30));
        match random.below(4) {
            0 => self.numbers[at] = new,
            1 => self.numbers.insert(at, new),
            kind => {
                let number = self.numbers.remove(at);
                if kind == 3 {
                    self.numbers.insert((at + 1 + random.below(rows as u64 - 1) as usize) % rows, number);
                }
            }
        }
    }

    pub fn text(&self) -> String {
        Vec::from_iter(self.numbers.iter().map(|number| format!("(€{number};{})", self.filler))).join(",")
    }
}

#[test]
fn one_edited_row_of_a_thousand_makes_a_small_patch_whatever_the_length_of_rows() {
    for seed in 0..128 {
        let (mut random, mut list) = (Random::new(seed), RowList::new(1_000, seed as usize));
        for _ in 0..4 {
            let base = list.text().into_bytes();
            list.edit(&mut random);
            let target = list.text().into_bytes();
            let patch = patch::diff(&base, &target);
            assert!(patch.len() < 400, "seed {seed}: {} bytes", patch.len());
            assert!(patch::apply(&base, &patch, usize::MAX) == Some(target), "seed {seed}");
        }
    }
}

#[test]
fn a_patch_yields_any_target_and_a_damaged_one_keeps_the_limit() {
    for seed in 0..2_000 {
        let mut random = Random::new(seed);
        let letters = random.pick(&[1, 2, 256]);
        let base = Vec::from_iter((0..random.below(400)).map(|_| random.below(letters) as u8));
        let mut target = Vec::new();
        for _ in 0..random.below(6) {
            let [a, b] = [(); 2].map(|()| random.below(base.len() as u64 + 1) as usize);
            target.extend_from_slice(random.pick(&[&base[a.min(b)..a.max(b)], &base[..a], &base[b..]]));
            target.extend((0..random.below(3)).map(|_| random.below(256) as u8));
        }
        let (mut patch, bytes) = (patch::diff(&base, &target), target.len());
        assert_eq!(patch::apply(&base, &patch, bytes), Some(target), "seed {seed}");
        assert!(patch.len() <= bytes + 24, "seed {seed}");
        assert_eq!(patch::apply(&base, &patch[..patch.len() - 1], bytes), None, "seed {seed}");
        let at = random.below(patch.len() as u64) as usize;
        patch[at] = random.below(256) as u8;
        assert!(patch::apply(&base, &patch, bytes).is_none_or(|other| other.len() <= bytes), "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_share_one_small_patch_and_others_get_whole_answers() {
    let (node, client) = serve("notes");
    let (mut random, mut list) = (Random::new(1), RowList::new(1_000, 80));
    apply(&client, &format!("a={}", list.text())).await;
    let mut all = join_all((0..5).map(|_| Subscriber::new("m", &["a"]).with_patches().at(&node))).await;
    let mut plain = Subscriber::new("m", &["a"]).at(&node).await;
    let mut query = client.live("m").subscribe("a", None);
    assert!(soon(query.next()).await.unwrap().unwrap().outcome.unwrap() == list.text());
    assert!(all[0].answers == plain.answers && all[0].message_bytes < plain.message_bytes / 5);
    for edits in 1..=12 {
        list.edit(&mut random);
        let text = format!("<{edits}>{}", list.text());
        apply(&client, &format!("a={text}")).await;
        for subscriber in all.iter_mut().chain([&mut plain]) {
            subscriber.until(0, &format!("<{edits}>")).await;
            assert!(subscriber.answers[0] == text);
            assert_eq!(subscriber.message_bytes < 1_000, subscriber.request.accept_patch);
        }
        assert!(soon(query.next()).await.unwrap().unwrap().outcome.unwrap() == text);
        assert_eq!(metric(&node, "live_encodings_total"), 1 + edits);
        // A stream that replaces another keeps its base.
        assert!(all[0].open(&node.client).await.unwrap().answers.is_empty());
    }
    SOON.until("one copy is kept", || (90_000..100_000).contains(&metric(&node, "live_encoded_bytes")));
    drop((all, query));
    SOON.until("the memory is free", || metric(&node, "live_encoded_bytes") == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_of_another_user_is_no_base() {
    let node = Node::temporary(&[]).with_machine("m", &component("visitors"));
    let (root, rows) = (enable(&node), RowList::new(100, 40).text());
    let mut subscribers: Vec<Subscriber> = Vec::new();
    for name in ["ann", "bob"] {
        let token = add(&node, &root, name, &[&["command", "query", "--machine", "m"]]);
        let client = Client::new([&node.client]).unwrap().with_token(&token).unwrap();
        apply(&client, &format!(r#"{{"note":{{"text":"{name}{rows}"}}}}"#)).await;
        let mut subscriber = Subscriber::new("m", &[MY_NOTE]).with_token(&token).with_patches();
        if let Some(other) = subscribers.first() {
            (subscriber.request.calls, subscriber.answers) =
                (other.request.calls.clone(), other.answers.clone());
        }
        subscribers.push(subscriber.at(&node).await);
    }
    assert!(subscribers[1].answers[0].contains("bob") && subscribers[1].patches == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_memory_for_a_base_answers_are_whole() {
    let node = Node::configured("[limits]\nwatch_queue_bytes_max = 1048576", &[]);
    let node = node.with_machine("m", &component("notes"));
    let (client, keys) = (Client::new([&node.client]).unwrap(), ["a", "b", "c"]);
    for key in keys {
        apply(&client, &format!("{key}={}", key.repeat(800_000))).await;
    }
    let subscriber = Subscriber::new("m", &keys).with_patches().at(&node).await;
    assert!(subscriber.answers == keys.map(|key| key.repeat(800_000)));
    assert!((800_000..900_000).contains(&subscriber.message_bytes), "only the last answer is whole");
    assert!(metric(&node, "live_encoded_bytes") <= 2 << 20);
}
