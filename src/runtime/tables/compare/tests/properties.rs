//! Chains of generated upgrades: each accepted one reads every row with its values, according to `model`.

use serde_json::{Value, json};

use super::model::{Meaning, Shape};
use super::*;
use crate::trial::check::generate::Rng;

fn schema_of(shape: &Shape) -> Option<Schema> {
    let table =
        json!({ "name": "t", "key": "u64", "versions": [{ "version": 1, "type": shape.describe() }] });
    let json = json!({ "format": 1, "tables": [table] }).to_string();
    // Such a list is `bytes`.
    let description = Description::parse(&json).ok().filter(|_| !json.contains(r#"{"list":"u8"}"#))?;
    Some(Schema { description: Some(Arc::new(description)), interface: None })
}

/// Whether both types read the same values. A field that only one has must hold its default.
fn is_kept(old: &Shape, new: &Shape, row: &Value) -> bool {
    let is_in = |own: &Meaning, other: &Meaning| {
        own.iter().all(|(path, (value, is_default))| other.get(path).map_or(*is_default, |it| it.0 == *value))
    };
    let before = old.read(row, "").unwrap();
    new.read(row, "").is_some_and(|after| is_in(&before, &after) && is_in(&after, &before))
}

#[derive(Debug, Default)]
struct Tally {
    accepted: u32,
    harmful: u32,
    needlessly_refused: u32,
}

fn play_chain(seed: u64, tally: &mut Tally) {
    let rng = &mut Rng::of(seed);
    let (mut old, mut rows) = (Shape::draw(rng, 3), Vec::new());
    for _ in 0..25 {
        let mut new = old.clone();
        new.edit(rng);
        let (Some(present), Some(next)) = (schema_of(&old), schema_of(&new)) else { continue };
        rows.retain(|row| old.read(row, "").is_some() && !rng.one_in(4));
        rows.push(old.write(rng));
        let (view, late) = (view_of(&rows), old.write(rng));
        let case =
            || format!("seed {seed}: {} to {} with {}, {late}", old.describe(), new.describe(), json!(rows));
        let change = SchemaChange::new(&present, &next, Switch::Upgrade);
        let (found, possible) = (change.search(&view, &|| false).unwrap(), change.possible_losses());
        let is_harmless = rows.iter().all(|row| is_kept(&old, &new, row));
        assert!(is_harmless || !found.is_empty(), "accepted: {}", case());
        let is_noticed =
            |pattern: &WritePattern| pattern.matches(Some(&row_key(0)), late.to_string().as_bytes());
        let trips = change.write_patterns().iter().any(is_noticed);
        assert!(is_kept(&old, &new, &late) || trips, "late: {}", case());
        let is_found = !change.search(&view_of([&late]), &|| false).unwrap().is_empty();
        assert!(is_found || !trips, "needlessly tripped: {}", case());
        let has_stale = found.iter().any(|loss| loss.contains("an earlier module left"));
        assert!(has_stale || found.iter().all(|loss| possible.contains(loss)), "unforeseen: {}", case());
        if rows.iter().any(|row| new.read(row, "").is_none()) {
            assert!(
                !losses(&Schema::default(), &next, Switch::Upgrade, &view).is_empty(),
                "first: {}",
                case()
            );
            assert!(
                has_stale || !losses(&present, &next, Switch::Guard, &view).is_empty(),
                "guard: {}",
                case()
            );
        }
        match (found.is_empty(), is_harmless) {
            (true, _) => tally.accepted += 1,
            (false, false) => tally.harmful += 1,
            (false, true) => tally.needlessly_refused += 1,
        }
        // An accepted loss leaves values behind that later modules may meet. The order that a set has hidden
        // may return with a list, which the model would count as a change.
        if found.is_empty() || rng.one_in(3) && !found.concat().contains("has a set") {
            old = new;
        }
    }
}

#[test]
fn every_accepted_upgrade_reads_every_row_with_its_values() {
    let seeds = std::env::var("SCHEMA_SEEDS").map_or(200, |count| count.parse().unwrap());
    let mut tally = Tally::default();
    (0..seeds).for_each(|seed| play_chain(seed, &mut tally));
    println!("{tally:?}");
    assert!(
        tally.accepted.min(tally.harmful) > 1_000 && tally.needlessly_refused * 20 < tally.accepted,
        "{tally:?}"
    );
}
