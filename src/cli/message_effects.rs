//! Shows the messages that a restore, a recovery, a rollback or a deletion loses or repeats.

use serde_json::{Value, json};

use super::output;
use crate::messages::{MessageEffects, PairEffect};

/// The field `messages` of a command's JSON.
pub fn as_json(effects: &MessageEffects) -> Value {
    let pair = |pair: &PairEffect| {
        json!({
            "sender": pair.sender,
            "receiver": pair.receiver,
            "lost": pair.lost,
            "repeated": pair.repeated,
            "lost_before": pair.lost_before,
            "repeated_before": pair.repeated_before,
            "exact": pair.exact,
        })
    };
    json!({ "pairs": effects.pairs.iter().map(pair).collect::<Value>(), "unchecked": effects.unchecked })
}

/// A line for each loss, each repetition and each doubt. Differences that exist already are left out.
pub fn lines(effects: &MessageEffects) -> Vec<String> {
    let mut lines = Vec::new();
    for PairEffect { sender, receiver, lost, repeated, exact, .. } in &effects.pairs {
        let subject = |count: u64| {
            let (estimated, plural) =
                (if *exact { "" } else { "an estimated " }, if count == 1 { "" } else { "s" });
            format!("{estimated}{count} message{plural} from {sender} to {receiver}")
        };
        if *lost > 0 {
            lines.push(format!("{} {} be lost", subject(*lost), if *exact { "will" } else { "may" }));
        }
        if *repeated > 0 {
            lines.push(format!(
                "{} may be repeated: {receiver} keeps the effects, and {sender} will not know of them",
                subject(*repeated)
            ));
        }
    }
    let doubts = effects.unchecked.iter().map(|why| output::printable_lines(why));
    lines.extend(doubts.map(|why| format!("messages may be lost or repeated without being counted: {why}")));
    lines
}
