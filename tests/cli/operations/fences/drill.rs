//! Hands one history on in a random order of disasters, and checks both invariants of conservation after
//! each:
//!
//! - At no time do two clusters acknowledge commands, also when former ones return.
//! - The serving cluster has every acknowledged command, unless it took over from an archive whose cluster
//!   had crashed.
//!
//! `make test-succession SUCCESSION_SEED=7 SUCCESSION_ROUNDS=5` runs it. A round takes each step once.

use std::fs;

use super::FENCED;
use super::rivals::{Rivals, archiving, cluster_id};
use crate::harness::random::Random;
use crate::operations::archive::{moment, wait_covered};
use crate::operations::*;

type Step = (&'static str, fn(&mut Drill));

const STEPS: [Step; 6] = [
    ("lose the volume", Drill::lose_volume),
    ("promote beside the running cluster", Drill::promote_beside),
    ("promote after a crash", Drill::promote_after_crash),
    ("recover", Drill::recover),
    ("restore after a crash", Drill::restore_after_crash),
    ("restore beside the running cluster", Drill::restore_beside),
];

/// A cluster, as its operator would start it again.
#[derive(Clone)]
struct Site {
    name: String,
    location: String,
    /// The location that it has followed as a standby.
    followed: Option<String>,
}

impl Site {
    fn options(&self) -> Vec<&str> {
        let following = self.followed.iter().flat_map(|location| ["--follow", location]);
        archiving(&self.location).into_iter().chain(following).collect()
    }
}

struct Drill {
    rivals: Rivals,
    /// The clusters that have continued the history. The last one serves.
    succession: Vec<Site>,
    /// Its node, unless that has crashed.
    node: Option<Node>,
    /// The number of clusters so far, with the copies.
    clusters: usize,
    /// The clusters that may lack the last commands of a predecessor that has crashed.
    may_forget: Vec<String>,
}

impl Drill {
    fn serving(&self) -> Site {
        self.succession.last().unwrap().clone()
    }

    /// A new cluster with the serving one's location.
    fn next_site(&mut self) -> Site {
        self.clusters += 1;
        Site { name: format!("cluster-{}", self.clusters), location: self.serving().location, followed: None }
    }

    fn start(&self, site: &Site) -> Node {
        self.rivals.start(&site.name, &site.options())
    }

    fn crash(&mut self) {
        self.node.take().unwrap().kill();
    }

    fn hand_over(&mut self, site: Site, node: Node) {
        self.succession.push(site);
        self.node = Some(node);
    }

    fn accept_loss(&mut self) {
        self.may_forget.push(self.serving().name);
    }

    fn lose_volume(&mut self) {
        self.crash();
        let site = Site { followed: None, ..self.serving() };
        let data_dir = self.rivals.data_dir(&site.name);
        let unmounted = format!("{data_dir}-unmounted");
        fs::rename(&data_dir, &unmounted).unwrap();
        run_with(&mut self.rivals.serve(&site.name, &site.options()), b"").failed(1, &["mount its volume"]);

        fs::remove_dir_all(&data_dir).unwrap();
        fs::rename(&unmounted, &data_dir).unwrap();
        self.node = Some(self.start(&self.serving()));
    }

    fn start_standby(&mut self) -> (Site, Node) {
        let Site { name, location: followed, .. } = self.next_site();
        let site =
            Site { location: format!("{}-{name}", self.rivals.location), name, followed: Some(followed) };
        let standby = self.start(&site);
        (site, standby)
    }

    fn promote_beside(&mut self) {
        let (site, standby) = self.start_standby();
        standby.run(["cluster", "promote"]).ok();
        self.rivals.wait_serving(&site.name);
        self.hand_over(site, standby);
    }

    fn promote_after_crash(&mut self) {
        let (site, standby) = self.start_standby();
        self.crash();
        standby.run(["cluster", "promote"]).ok();
        self.hand_over(site, standby);
        self.accept_loss();
    }

    fn recover(&mut self) {
        self.crash();
        let site = self.next_site();
        self.rivals.recover(&self.serving().name, &site.name);
        let node = self.start(&site);
        self.hand_over(site, node);
    }

    fn restore_after_crash(&mut self) {
        let cluster = cluster_id(self.node.as_ref().unwrap());
        self.crash();
        let site = self.next_site();
        self.rivals.restore_from(&site.location, &cluster, &site.name);
        let node = self.start(&site);
        self.hand_over(site, node);
        self.accept_loss();
    }

    fn restore_beside(&mut self) {
        let site = self.next_site();
        self.rivals.restore_from(&site.location, &cluster_id(self.node.as_ref().unwrap()), &site.name);
        self.start(&site).run(["apply", "sum", "1"]).failed(1, &FENCED);
    }

    /// Lets a former cluster return, checks the invariants, and waits until the next step has an archive.
    fn check(&self, random: &mut Random) {
        let (serving, former) = self.succession.split_last().unwrap();
        let node = self.node.as_ref().unwrap();
        if !former.is_empty() {
            let returned = self.start(&former[random.below(former.len() as u64) as usize]);
            returned.run(["apply", "sum", "1"]).failed(1, &FENCED);
        }

        self.rivals.wait_serving(&serving.name);
        self.rivals.assert_turns(&Vec::from_iter(self.succession.iter().map(|site| site.name.as_str())));
        let mut forgetful = self.rivals.forgetful();
        for name in &self.may_forget {
            // Only when it takes over.
            if let Some(at) = forgetful.iter().position(|it| it == name) {
                forgetful.remove(at);
            }
        }
        assert_eq!(forgetful, [""; 0]);

        let cluster = cluster_id(node);
        WAIT.until("the cluster has a backup", || {
            offline(&["backup", &serving.location, "--list", "--json"]).text().contains(&cluster)
        });
        wait_covered(&serving.location, &moment());
    }
}

#[test]
#[ignore = "takes about a minute for each round: make test-succession"]
fn one_cluster_at_a_time_continues_the_history() {
    let setting = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().expect("a number"));
    let [seed, rounds] = ["SUCCESSION_SEED", "SUCCESSION_ROUNDS"].map(setting);
    eprintln!("make test-succession SUCCESSION_SEED={seed} SUCCESSION_ROUNDS={rounds}");

    let (rivals, node) = Rivals::new();
    let first = Site { name: "first".into(), location: rivals.location.clone(), followed: None };
    let mut drill =
        Drill { rivals, succession: vec![first], node: Some(node), clusters: 1, may_forget: Vec::new() };
    let mut random = Random::new(seed);
    for _ in 0..rounds {
        let mut steps = STEPS;
        random.shuffle(&mut steps);
        for (name, step) in steps {
            eprintln!("{name}");
            step(&mut drill);
            drill.check(&mut random);
        }
    }
}
