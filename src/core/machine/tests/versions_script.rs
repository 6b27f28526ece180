//! The words of scripts for rollbacks and guards, and the text of their rows. A module is one of its bytes.
//!
//! | word | operation |
//! | --- | --- |
//! | `!safe-upgrade MODULE KEEP GUARD CRASHES: ACTIONS` | an upgrade that keeps the state, or is guarded |
//! | `!rollback MODULE INDEX`, `!rollback-state …`, `!rollback-guard …` | `INDEX` names the last change |
//! | `!rollback-guard 0 INDEX: retries` | a guard that fails, and tries again |
//! | `!tripwire PREFIX PART`, `!tripwire outbox PART` | a rollback names its index as a third number |
//! | `!checked-upgrade MODULE PRESENT TRIPWIRE: ACTIONS` | an upgrade with conditions |
//! | `!step-clock FROM TO` | moves the machine's time |
//! | `!edit ACTIONS` | a command of `statehouse table` |
//! | `!confirm`, `!continue`, `!crashed-queries INDEX COUNT` | the other steps |
//! | `!crashed-queries INDEX: USERS` | a crashed query of each user |
//! | `!create-seeded BYTE: ACTIONS`, `!seed BYTE`, `!isolate 1` | the secret seed; isolation |
//! | `!share-instances 1` | lets inputs share instances |

use prost::Message;

use super::script::sent_by;
use crate::id::Digest;
use crate::machine::batch::{Act, Operation, Upgrade};
use crate::machine::clock_step::ClockStep;
use crate::machine::outcome::Outcome;
use crate::machine::scripted_guest::{short, text_of};
use crate::machine::table_editor;
use crate::machine::table_edits::EditTerms;
use crate::machine::versions::{
    CheckedUpgrade, CrashedQueries, Effects, History, KeptState, Rollback, Safeguards, Tripwire, VersionAct,
    WritePattern,
};
use crate::machine::view::Table;

pub(super) fn operation(name: &str, rest: &str) -> Option<Operation> {
    let (numbers, actions) = rest.split_once(": ").unwrap_or((rest, ""));
    let numbers: Vec<u64> = numbers.split(' ').filter_map(|word| word.parse().ok()).collect();
    let module = |byte: u64| if byte == 0 { Vec::new() } else { vec![byte as u8; 32] };
    Some(match (name, &numbers[..]) {
        ("!safe-upgrade", &[byte, keep_ms, guard_ms, crashes]) => {
            let (module, argument) = (module(byte), actions.to_owned().into());
            Act::Upgrade(Upgrade { module, argument, keep_ms, guard_ms, guard_crashes: crashes as u32 })
                .into()
        }
        ("!rollback" | "!rollback-state" | "!rollback-guard", &[byte, last_index, ..]) => {
            let (with_state, by_guard) = (name == "!rollback-state", name == "!rollback-guard");
            let (module, tripwire) = (module(byte), numbers.get(2).copied().unwrap_or(0));
            let plain = Rollback { retries: actions == "retries", ..Rollback::default() };
            let rollback = Rollback { module, last_index, with_state, by_guard, tripwire, ..plain };
            VersionAct::Rollback(rollback).into()
        }
        ("!create-seeded", &[byte]) => {
            Operation::create(Digest([7; 32]), actions.to_owned().into()).with_seed([byte as u8; 32])
        }
        ("!tripwire", []) => {
            let (prefix, part) = rest.split_once(' ').unwrap_or((rest, ""));
            let key_prefix = (prefix != "outbox").then(|| prefix.into());
            let patterns = vec![WritePattern { key_prefix, part: part.into(), ..WritePattern::default() }];
            VersionAct::Tripwire(Tripwire { patterns, ..Tripwire::default() }).into()
        }
        ("!checked-upgrade", &[byte, present, tripwire]) => {
            let (module, present) = (module(byte), module(present));
            let upgrade = Upgrade { module, argument: actions.to_owned().into(), ..Upgrade::default() };
            VersionAct::Upgrade(Box::new(CheckedUpgrade { upgrade, present, tripwire, build: 0 })).into()
        }
        ("!edit", []) => {
            Operation { user: table_editor::user_for("ann"), ..Operation::command(rest.to_owned().into()) }
        }
        ("!edit-for" | "!purge-for", &[byte, last_id]) => {
            let (module, table, purges) = (module(byte), "t".to_owned(), name == "!purge-for");
            let terms = EditTerms { module, table, last_id, purges, ..EditTerms::default() };
            Operation {
                user: table_editor::user_for("ann"),
                ..Operation::command(terms.command(actions.as_bytes()))
            }
        }
        ("!seed", &[byte]) => VersionAct::Seed(module(byte)).into(),
        ("!step-clock", &[from_ms, to_ms]) => {
            VersionAct::StepClock(ClockStep { from_ms, to_ms, may_rewind: true }).into()
        }
        ("!share-instances", &[flag]) => VersionAct::ShareInstances(flag == 1).into(),
        ("!isolate", &[flag]) => VersionAct::Isolate(flag == 1).into(),
        ("!crashed-queries", &[last_index, count]) => VersionAct::CrashedQueries(CrashedQueries {
            last_index,
            count: count as u32,
            culprits: Vec::new(),
        })
        .into(),
        ("!crashed-queries", &[last_index]) => {
            let mut report = CrashedQueries { last_index, ..CrashedQueries::default() };
            for user in actions.split(' ') {
                report.include(CrashedQueries::of(last_index, &sent_by(user, Operation::default()).user));
            }
            VersionAct::CrashedQueries(report).into()
        }
        ("!confirm", []) => VersionAct::Confirm(()).into(),
        ("!continue", []) => VersionAct::Continue(()).into(),
        _ => return None,
    })
}

pub(super) fn answer_text(operation: &Operation, outcome: &Outcome) -> Option<String> {
    let Outcome::Ok(answer) = outcome else { return None };
    operation.rollback().filter(|rollback| rollback.with_state)?;
    Some(format!("returns to {}", kept_text(&KeptState::decode(&answer[..]).expect("a kept state"))))
}

fn kept_text(kept: &KeptState) -> String {
    let KeptState { index, until_ms, module, commands, rows, .. } = kept;
    format!(
        "the state of {} before index {index}, until {until_ms}: {commands} commands, {rows} keys",
        module[0]
    )
}

pub(super) fn row_text(key: &[u8], value: Option<&[u8]>) -> String {
    let text = |bytes: &[u8]| short(&bytes.escape_ascii().to_string());
    match (key[1], value) {
        (b'h', Some(row)) => {
            let history = History::decode(row).expect("a history");
            let last = history.changes.last().expect("a change");
            let (cause, previous) = (last.cause().name(), history.previous().map(|module| module.0[0]));
            let modules = (last.previous[0], last.module[0]);
            format!("history: {cause} {modules:?} by {:?}, previous {previous:?}", last.user)
        }
        (b'a', _) => "last upgrade".to_owned(),
        (b't', Some(row)) => {
            let effects = Effects::decode(row).expect("effects");
            let entries = effects.entries.iter().map(|it| {
                let (kind, counts) = (it.kind().name(), [it.sent(), it.repeated, it.discarded]);
                format!("{kind} {:?} sent, repeated, discarded {counts:?}", it.target)
            });
            let keys = format!("effects: {} keys, partial: {}", effects.keys, effects.is_partial);
            Vec::from_iter([keys].into_iter().chain(entries)).join("; ")
        }
        (b'r', Some(row)) => format!("seed {}", row[0]),
        (b'g', _) => "the module leaks".to_owned(),
        (b'i', Some([2])) => "inputs share instances".to_owned(),
        (b'i', _) => format!("isolated: {}", value.is_some()),
        (b's', Some(row)) => safeguards_text(row),
        (b's', None) => "safeguards gone".to_owned(),
        (b'm', _) => {
            format!("kept memory {}", value.map_or("gone".into(), |row| format!("{:?}", text_of(row))))
        }
        _ => {
            let subject = match key[10] == Table::Store as u8 {
                true => text(&key[11..]),
                false => format!("host row {}", char::from(key[11])),
            };
            let former = match value {
                None => "gone".to_owned(),
                Some([0]) => "was absent".to_owned(),
                Some(row) if key[10] == Table::Store as u8 => format!("was {}", text(&row[1..])),
                Some(_) => "was there".to_owned(),
            };
            format!("undo {}: {subject} {former}", key[9])
        }
    }
}

fn safeguards_text(row: &[u8]) -> String {
    let safeguards = Safeguards::decode(row).expect("safeguards");
    let guard = safeguards.guard_at(0);
    let parts = [
        safeguards.kept_at(0).map(kept_text),
        guard.map(|guard| {
            format!("{} of {} crashes until {}", guard.crashes, guard.crashes_max, guard.until_ms)
        }),
        safeguards
            .alarm
            .as_ref()
            .map(|alarm| format!("alarm of {}, failed: {}", alarm.module[0], alarm.has_failed)),
        safeguards.tripwire.as_ref().map(|tripwire| format!("tripwire {}", tripwire.index)),
        safeguards.is_sharing_new.then(|| "new sharing".to_owned()),
        (safeguards.next_step_ms() == Some(0)).then(|| "needs a step".to_owned()),
    ];
    format!("safeguards: {}", Vec::from_iter(parts.into_iter().flatten()).join("; "))
}
