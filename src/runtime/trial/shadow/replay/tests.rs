//! Records and plays random histories of the scripted guest, and tests the format.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::*;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::machine::batch::{Act, Expire, Grant, Operation, Upgrade};
use crate::machine::outbox::{Ids, Receipt, Status, Step};
use crate::machine::outcome::Refusal;
use crate::machine::principal;
use crate::machine::scripted_guest::ScriptedGuest;
use crate::machine::versions::VersionAct;
use crate::machine::view::{Direction, MemoryView, Span, Table, View};

const MODULE: Digest = Digest([1; 32]);
const SEEDS: u64 = 100;

/// The random choices of one seed.
struct Choices(blake3::OutputReader);

impl Choices {
    fn of(seed: u64) -> Choices {
        Choices(blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof())
    }

    fn number(&mut self) -> u64 {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        u64::from_be_bytes(bytes)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.number() % end
    }

    /// Up to two bytes of three kinds, so that keys are often equal or adjacent.
    fn key(&mut self) -> Vec<u8> {
        (0..self.below(3)).map(|_| [0, b'a', 0xff][self.below(3) as usize]).collect()
    }

    fn text(&mut self) -> String {
        let letters = ['a', '"', '\\', '\n', '\r', '\0', 'é', '\u{2028}', '\u{feff}', '🦀'];
        (0..self.below(6)).map(|_| letters[self.below(10) as usize]).collect()
    }

    fn bytes(&mut self) -> Bytes {
        if self.below(2) == 0 { self.text().into() } else { self.number().to_be_bytes().to_vec().into() }
    }

    fn input(&mut self) -> RecordedInput {
        let input = match self.below(4) {
            0 => Input::Created(self.bytes()),
            1 => Input::LeaseEnded { lease: self.number(), keys: vec![self.key(), self.key()] },
            2 => Input::Upgraded { previous: MODULE.to_string(), argument: self.bytes() },
            _ => Input::Command(self.bytes()),
        };
        let status = Status::try_from(self.below(6) as i32).unwrap();
        let origin = match self.below(4) {
            0 => Origin::Timer(self.number()),
            1 => Origin::Machine(self.text()),
            2 => Origin::Reply(Receipt { code: 404, ..Receipt::new(self.number(), status, self.bytes()) }),
            _ => Origin::Other,
        };
        let outcome = match self.below(3) {
            0 => Outcome::Ok(self.bytes()),
            1 => Outcome::Refused(Refusal { code: self.number() as u32, message: self.text() }),
            _ => Outcome::Host(HostCode::read(1 + self.below(17) as u32).unwrap()),
        };
        let (index, time, revision) = (self.number(), self.number(), self.number());
        let context = Context { index, offset: self.number() as u32, time, revision };
        let (roles, claims) =
            (&["a", "b"][..self.below(3) as usize], ["", r#"{"é":1.0}"#][self.below(2) as usize]);
        let user = principal::pack(principal::CallerKind::Trusted, &self.text(), roles, claims);
        RecordedInput { context, user, origin, input, outcome }
    }

    fn excerpt(&mut self) -> Excerpt {
        let mut excerpt = Excerpt::default();
        for _ in 0..self.below(12) {
            let (table, key) = (Table::ALL[self.below(4) as usize], self.key());
            let end = (self.below(5) > 0).then(|| self.key());
            match self.below(3) {
                0 => excerpt.coverage.add(table, Span { start: &key, end: end.as_deref() }),
                kind => excerpt.put(table, key, (kind == 1).then(|| self.bytes())),
            }
        }
        excerpt
    }

    fn replay(&mut self) -> Replay {
        let mut replay = recorded(World::Stored, history(&["set a 1"]), RecordOptions::default()).unwrap();
        (replay.machine, replay.last_entry, replay.excerpt) = (self.text(), self.number(), self.excerpt());
        replay.saved = (self.below(2) == 0).then(|| self.bytes());
        replay.leases = vec![UsedLease { id: self.number(), end_ms: self.number(), keys: vec![self.key()] }];
        replay.inputs = (0..self.below(5)).map(|_| self.input()).collect();
        replay
    }

    /// An operation of a client or of the host.
    fn operation(&mut self, world: World) -> Operation {
        let (key, other, number) = (self.below(9), self.below(9), 1 + self.below(3));
        let command = match self.below(if world == World::Stored { 15 } else { 9 }) {
            0 => return Step::Fire(Ids { ids: vec![number] }).into(),
            1 => return Act::Expire(Expire { leases: vec![number] }).into(),
            2 => return Act::Grant(Grant { ttl_ms: 25, id: 0 }).into(),
            3 => "schedule 0 0 context+origin".to_owned(),
            4 => format!("grant 25; attach {number} k{key}"),
            5 => "trap".to_owned(),
            6 => "refuse 3 no".to_owned(),
            7 | 8 if world == World::Resident => format!("remember k{key} {other}; memory"),
            7..=9 => format!("set k{key} {other}; emit k{key} {other}"),
            10 => format!("delete k{key}; get k{other}"),
            11 => format!("delete-span k{key} k{}", key + 1),
            12 => format!("scan k{key} l {number} back"),
            _ => format!("scan k{key} l {number} forward"),
        };
        Operation::command(command.into())
    }
}

/// A log that creates a machine at index 1, and then has these batches.
fn log_of(batches: impl IntoIterator<Item = Vec<Operation>>) -> Vec<(Index, Batch)> {
    let batch = |(index, operations): (u64, _)| {
        let (time_ms, version) = (1_000 + 10 * index, ClusterVersion::NEWEST.0);
        (Index(index), Batch { time_ms, operations, begins_term: index == 1, version })
    };
    let creation = vec![Operation::create(MODULE, Bytes::new())];
    (1..).zip([creation].into_iter().chain(batches)).map(batch).collect()
}

/// A log of single commands. `upgrade ACTIONS` is an upgrade.
fn history(commands: &[&'static str]) -> Vec<(Index, Batch)> {
    log_of(commands.iter().map(|command| match command.strip_prefix("upgrade ") {
        Some(actions) => {
            let upgrade = Upgrade { module: vec![2; 32], argument: actions.into(), ..Upgrade::default() };
            vec![Act::Upgrade(upgrade).into()]
        }
        None => vec![Operation::command((*command).into())],
    }))
}

fn recorded(world: World, batches: Vec<(Index, Batch)>, options: RecordOptions) -> Result<Replay, Error> {
    let succeeds = |batch: &Batch| match &batch.operations[0].act {
        Some(Act::Upgrade(upgrade)) => upgrade.argument != "trap",
        _ => false,
    };
    let production = Production {
        machine: "m",
        world,
        profile: GuestProfile::default(),
        components: &|| Box::new(ScriptedGuest::default()),
        applied: AppliedState::default(),
        view: Arc::new(MemoryView::default()),
        is_whole: true,
        saved: None,
        changes: batches.iter().filter(|(_, batch)| succeeds(batch)).map(|(index, _)| *index).collect(),
        batches,
        check_time: &|| Ok(()),
    };
    let (replay, file) = production.record(options)?;
    assert_eq!(Replay::decode(std::str::from_utf8(&file).unwrap()).unwrap(), replay);
    Ok(replay)
}

fn starting_at(index: u64) -> RecordOptions {
    RecordOptions { from: Some(Index(index)), ..RecordOptions::default() }
}

fn played(replay: &Replay, comparison: ReplayCheck) -> Result<Vec<Mismatch>, Error> {
    Ok(replay.play_in(Box::new(ScriptedGuest::default()), MODULE, comparison)?.mismatches)
}

#[test]
fn files_survive_a_round_trip_also_with_other_line_ends_and_unknown_fields() {
    for seed in 0..SEEDS {
        let replay = Choices::of(seed).replay();
        let text = String::from_utf8(replay.encode()).unwrap();
        let later = text.replace("}}\n", ",\"later\":1}}\n{\"later\":[]}\n");
        let later = later.strip_suffix("{\"later\":[]}\n").unwrap();
        for variant in [&text, text.trim_end(), &text.replace('\n', "\r\n \r\n"), later] {
            assert_eq!(Replay::decode(variant).as_ref(), Ok(&replay), "seed {seed}: {variant}");
        }
    }
}

#[test]
fn a_file_that_is_cut_off_anywhere_is_reported_as_such() {
    for seed in 0..3 {
        let text = String::from_utf8(Choices::of(seed).replay().encode()).unwrap();
        for end in ("{\"replay\"".len()..text.len() - 1).filter(|end| text.is_char_boundary(*end)) {
            let why = Replay::decode(&text[..end]).unwrap_err();
            assert!(why.starts_with("is cut off"), "seed {seed}, {end} bytes: {why}");
        }
    }
}

#[test]
fn a_damaged_file_is_reported_with_the_cause() {
    let replay = recorded(World::Stored, history(&["get a"]), starting_at(2)).unwrap();
    let text = String::from_utf8(replay.encode()).unwrap();
    let without = |part| String::from_iter(text.split_inclusive('\n').filter(|line| !line.contains(part)));
    for (damaged, cause) in [
        (String::new(), "is empty"),
        ("apply 5\n".to_owned(), "is not a replay file"),
        (text.replace("\"format\":1", "\"format\":2"), "has the format 2"),
        (text.replace("\"key\":\"a\"", "\"key\":5"), "line 2: bytes must be a string"),
        (without("\"input\""), "has 0 inputs, but its last line counts 1"),
        (without("\"state\""), "lacks the `host` line"),
        (text.repeat(2), "after its end"),
    ] {
        let why = Replay::decode(&damaged).unwrap_err();
        assert!(why.contains(cause), "{cause:?} is not in {why:?}");
    }
}

#[test]
fn a_scan_of_an_excerpt_fails_exactly_when_it_passes_an_unknown_key() {
    let letters = || [0, 1, b'a', b'b', 0xff].into_iter();
    let mut keys = BTreeSet::from([Vec::new()]);
    for _ in 0..3 {
        let longer = |key: Vec<u8>| letters().map(move |letter| [&key[..], &[letter]].concat());
        keys.extend(keys.clone().into_iter().flat_map(longer));
    }
    for seed in 0..10 * SEEDS {
        let mut choices = Choices::of(seed);
        let (mut coverage, mut known) = (Coverage::default(), BTreeSet::new());
        let mut span = || (choices.key(), (choices.below(5) > 0).then(|| choices.key()));
        let inside = |(start, end): &(Vec<u8>, Option<Vec<u8>>)| {
            Vec::from_iter(
                keys.iter().filter(|key| *key >= start && end.as_ref().is_none_or(|end| *key < end)),
            )
        };
        for added in [span(), span(), span(), span()] {
            coverage.add(Table::Store, Span { start: &added.0, end: added.1.as_deref() });
            known.extend(inside(&added));
        }
        assert!(keys.iter().all(|key| coverage.has(Table::Store, key) == known.contains(key)), "seed {seed}");
        let (view, read) = (CoveredView { rows: Arc::default(), coverage: Arc::new(coverage) }, span());
        for direction in [Direction::Forward, Direction::Backward] {
            let span = Span { start: &read.0, end: read.1.as_deref() };
            let scanned = view.scan(Table::Store, span, direction, &mut |_, _| ControlFlow::Continue(()));
            assert_eq!(scanned.is_ok(), inside(&read).iter().all(|key| known.contains(key)), "seed {seed}");
        }
    }
}

#[test]
fn any_range_has_the_outcomes_of_the_whole_history_and_all_rows_that_it_needs() {
    for (seed, world) in (0..SEEDS).flat_map(|seed| [(seed, World::Stored), (seed, World::Resident)]) {
        let mut choices = Choices::of(seed);
        let mut batch = || Vec::from_iter((0..=choices.below(3)).map(|_| choices.operation(world)));
        let log = log_of((0..20).map(|_| batch()));
        let from = 1 + choices.below(15);
        let mut expected = recorded(world, log.clone(), starting_at(1)).unwrap().inputs;
        expected.retain(|input| input.context.index >= from);
        let replay = recorded(world, log, starting_at(from)).unwrap();
        assert_eq!(replay.inputs, expected, "seed {seed}, {world:?}");
        let mismatches = played(&replay, ReplayCheck::Outcomes).unwrap();
        let failed = Vec::from_iter(mismatches.into_iter().filter_map(|mismatch| mismatch.recorded));
        expected.retain(|input| is_crash(&input.outcome));
        assert_eq!(failed, expected, "seed {seed}, {world:?}: only the crashes fail");
    }
}

#[test]
fn a_file_has_only_the_rows_that_are_read_and_a_missing_one_is_an_error() {
    let log = history(&["set a 1; set b 2; set c 3; set d 4", "get a; get x; scan b e 1 forward"]);
    let mut replay = recorded(World::Stored, log.clone(), starting_at(3)).unwrap();
    let keys = |replay: &Replay| {
        let rows = replay.excerpt.rows.rows().filter(|row| row.0 == Table::Store);
        String::from_iter(rows.map(|row| char::from(row.1[0])))
    };
    assert_eq!(keys(&replay), "ab");
    replay.batches[0].1.operations.push(Operation::command("get d".into()));
    let why = played(&replay, ReplayCheck::Crashes).unwrap_err().to_string();
    assert!(why.contains("lacks the key \"d\"") && why.contains("--all-rows"), "{why}");
    let whole = recorded(World::Stored, log, RecordOptions { all_rows: true, ..starting_at(3) }).unwrap();
    assert_eq!(keys(&whole), "abcd");
}

#[test]
fn answers_are_compared_as_json_values_unless_the_comparison_is_off() {
    let mut replay = recorded(World::Stored, history(&[r#"answer {"a":1,"b":2}"#]), starting_at(2)).unwrap();
    replay.inputs[0].outcome = Outcome::Ok(r#"{"b": 2, "a": 1}"#.into());
    assert!(played(&replay, ReplayCheck::Outcomes).unwrap().is_empty());
    replay.inputs[0].outcome = Outcome::Ok(r#"{"a":1,"b":3}"#.into());
    assert_eq!(played(&replay, ReplayCheck::Outcomes).unwrap().len(), 1);
    assert!(played(&replay, ReplayCheck::Crashes).unwrap().is_empty());
    replay.inputs[0].input = Input::Command("answer edited".into());
    assert!(played(&replay, ReplayCheck::Crashes).unwrap_err().to_string().contains("can be edited"));
}

#[test]
fn a_range_may_begin_with_an_upgrade_and_leaves_out_those_that_failed() {
    let log = history(&["set a 1", "upgrade set a 2", "get a", "upgrade trap", "get a"]);
    let indexes = |options| {
        let replay = recorded(World::Stored, log.clone(), options).unwrap();
        assert_eq!(replay.module, Digest([2; 32]));
        Vec::from_iter(replay.inputs.iter().map(|input| input.context.index))
    };
    assert_eq!(indexes(starting_at(3)), [3, 4, 6]);
    assert_eq!(indexes(RecordOptions::default()), [4, 6]);
    assert_eq!(indexes(RecordOptions { to: Some(Index(5)), ..starting_at(5) }), [5]);
    let why = recorded(World::Stored, log, starting_at(2)).unwrap_err().to_string();
    assert!(why.contains("--to 2") && why.contains("--from 3"), "{why}");
}

#[test]
fn a_file_over_the_limit_is_refused() {
    let commands = (0..5).map(|key| vec![Operation::command(format!("set k{key} @4000000").into())]);
    let log = log_of(commands.chain([vec![Operation::command("get a".into())]]));
    recorded(World::Stored, log.clone(), starting_at(7)).unwrap();
    let why = recorded(World::Stored, log, RecordOptions { all_rows: true, ..starting_at(7) }).unwrap_err();
    assert!(matches!(&why, Error::TooLarge(text) if text.contains("16 MiB")), "{why}");
}

#[test]
fn a_replay_has_the_random_numbers_and_the_isolation_but_not_the_seed() {
    let command = |text: &'static str| Operation::command(text.into());
    let mut log = log_of([
        vec![command("random"), VersionAct::Isolate(true).into()],
        vec![VersionAct::Seed(vec![b'B'; 32]).into()],
        vec![command("random"), command("recall random")],
        vec![command("trap")],
        vec![command("recall random")],
    ]);
    log[0].1.operations = vec![Operation::create(MODULE, "random".into()).with_seed([b'A'; 32])];
    for world in [World::Stored, World::Resident] {
        let whole = recorded(world, log.clone(), starting_at(1)).unwrap();
        for from in 1..=4 {
            let options = RecordOptions { all_rows: true, ..starting_at(from) };
            let mut replay = recorded(world, log.clone(), options).unwrap();
            assert!(whole.inputs.ends_with(&replay.inputs), "{world:?} from {from}");
            let rows = replay.excerpt.rows.rows().map(|row| row.2.to_vec());
            let batches = replay.batches.iter().map(|(_, batch)| prost::Message::encode_to_vec(batch));
            let bytes = Vec::from_iter(rows.chain(batches).flatten());
            assert!(!bytes.windows(32).any(|part| part == [b'A'; 32] || part == [b'B'; 32]));
            assert_eq!(played(&replay, ReplayCheck::Outcomes).unwrap().len(), 1, "only the crash fails");
            replay.random_keys.clear();
            assert!(played(&replay, ReplayCheck::Outcomes).unwrap().len() > 1);
        }
    }
}
