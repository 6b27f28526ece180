//! Prints the effects of a rollback or a deletion on other machines, destinations and clients.

use serde_json::{Value, json};

use super::replay::counted;
use crate::cli::{message_effects, output};
use crate::messages::{ExternalEffects, OutboxEffects, PairEffect};

/// One line for each effect; none if nothing outside the machine is affected.
pub fn lines(effects: &ExternalEffects) -> Vec<String> {
    let mut lines = message_effects::lines(&effects.messages);
    lines.extend(effects.outbox.iter().map(outbox_line));
    if effects.idempotency_keys > 0 {
        let keys = counted(effects.idempotency_keys, "idempotency key");
        lines.push(format!("clients   {keys} forgotten: a command that is sent again is applied again"));
    }
    if effects.partial {
        lines.push("warning: there may be more outbox entries and idempotency keys than were counted".into());
    }
    lines
}

/// The messages that all rollbacks and restores so far have lost or repeated.
pub fn total_lines(effects: &ExternalEffects) -> Vec<String> {
    let line = |PairEffect { sender, receiver, lost_before, repeated_before, .. }: &PairEffect| {
        format!(
            "messages  from {sender} to {receiver}: {lost_before} lost and {repeated_before} repeated by all \
             rollbacks and restores"
        )
    };
    effects.messages.pairs.iter().map(line).collect()
}

fn outbox_line(entries: &OutboxEffects) -> String {
    let target = if entries.target.is_empty() { "other targets" } else { entries.target.as_str() };
    let (subject, repeated) = match entries.kind.as_str() {
        "timer" => ("timers    ".to_owned(), "fired or cancelled, and set again"),
        "reply" => (format!("replies   from {target}: "), "to be applied again"),
        kind => (format!("{kind}s  to {target}: "), "to be sent again"),
    };
    let counts = [
        (entries.sent, "sent and forgotten"),
        (entries.repeated, repeated),
        (entries.discarded, "unfinished and discarded"),
    ];
    let parts = counts.iter().filter(|(count, _)| *count > 0).map(|(count, text)| format!("{count} {text}"));
    output::printable(format!("{subject}{}", Vec::from_iter(parts).join(", ")).as_bytes())
}

pub fn as_json(effects: &ExternalEffects) -> Value {
    let entries_json = |entries: &OutboxEffects| {
        let OutboxEffects { kind, target, sent, repeated, discarded, .. } = entries;
        json!({ "kind": kind, "target": target, "sent": sent, "repeated": repeated, "discarded": discarded })
    };
    json!({
        "messages": message_effects::as_json(&effects.messages),
        "outbox": Vec::from_iter(effects.outbox.iter().map(entries_json)),
        "idempotency_keys": effects.idempotency_keys,
        "partial": effects.partial,
    })
}

/// Attributes to a rollback the lost and repeated messages that were not so at its preview. A comparison
/// after the rollback finds only their sums with those of earlier rollbacks and restores.
pub fn attribute(effects: &mut ExternalEffects, preview: &ExternalEffects) {
    for pair in &mut effects.messages.pairs {
        let mut pairs = preview.messages.pairs.iter();
        let earlier = pairs.find(|it| it.sender == pair.sender && it.receiver == pair.receiver);
        let (lost, repeated) = (pair.lost + pair.lost_before, pair.repeated + pair.repeated_before);
        pair.lost_before = earlier.map_or(0, |it| it.lost_before.min(lost));
        pair.repeated_before = earlier.map_or(0, |it| it.repeated_before.min(repeated));
        (pair.lost, pair.repeated) = (lost - pair.lost_before, repeated - pair.repeated_before);
    }
}
