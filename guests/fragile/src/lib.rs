//! A resident machine for the tests of snapshots: a list of items, whose `save` or `restore` goes wrong above
//! a chosen size. `mended` is this source without the feature `faults`. `hasty` has the feature `hasty`
//! instead: its `restore` reads four bytes, and starts with an empty list. `careless` is a wrong correction:
//! it stores texts in upper case, and its `restore` empties the list if `BYTES` is below 100.
//!
//! The configuration is empty, or `FAULT BYTES`. The [`Fault`] shows once a snapshot is larger than `BYTES`.
//!
//! | command | effect | answer |
//! | --- | --- | --- |
//! | `add TEXT` | adds the text | the number of items |
//! | `grow BYTES` | adds an incompressible item of this size | the number of items |
//! | `spin N` | burns about `N` units of fuel | empty |
//! | `drop ANYTHING` | none | empty |
//! | `crash` | traps | |
//! | `version` | none | the name of the guest |
//!
//! The queries are `count`, `list` for the texts with one on each line, `bytes` for the size of all items,
//! and `version`. An upgrade with the argument `refuse` is refused.

mod fault;
mod snapshot;

use std::hint::black_box;
use std::io::{Read, Write};

use statehouse_guest::{Answer, Change, Refusal, Resident, Upgrade, View};

use fault::Fault;

const NAME: &str = if cfg!(feature = "faults") {
    "fragile"
} else if cfg!(feature = "hasty") {
    "hasty"
} else {
    "mended"
};

/// The measured cost of one round of [`spin`].
const FUEL_PER_ROUND: u64 = 7;

#[derive(Default)]
struct List {
    fault: Fault,
    /// The largest snapshot that does not show the fault.
    sound_bytes: u64,
    /// The number of restores under [`Fault::Unstable`]. It is saved, but no answer depends on it.
    restores: u32,
    items: Vec<Item>,
}

struct Item {
    is_text: bool,
    bytes: Vec<u8>,
}

impl List {
    fn add(&mut self, item: Item) -> Vec<u8> {
        self.items.push(item);
        decimal(self.items.len())
    }
}

impl Resident for List {
    fn created(&mut self, _: &Change, configuration: &[u8]) -> Answer {
        if !configuration.is_empty() {
            let (name, size) = first_word(configuration);
            let fault = Fault::named(name).ok_or_else(|| unknown("fault", name))?;
            self.sound_bytes = number(size)?;
            self.fault = fault;
        }
        Ok(Vec::new())
    }

    fn command(&mut self, _: &Change, command: &[u8]) -> Answer {
        match first_word(command) {
            (b"add", text) if cfg!(feature = "careless") => {
                Ok(self.add(Item { is_text: true, bytes: text.to_ascii_uppercase() }))
            }
            (b"add", text) => Ok(self.add(Item { is_text: true, bytes: text.to_vec() })),
            (b"grow", size) => {
                let bytes = noise(self.items.len() as u64, number(size)?);
                Ok(self.add(Item { is_text: false, bytes }))
            }
            (b"spin", fuel) => {
                spin(number(fuel)?);
                Ok(Vec::new())
            }
            (b"drop", _) => Ok(Vec::new()),
            (b"crash", _) => panic!("the command asked for a crash"),
            (b"version", _) => Ok(NAME.into()),
            (word, _) => Err(unknown("command", word)),
        }
    }

    fn upgraded(&mut self, _: &Change, upgrade: &Upgrade) -> Answer {
        if upgrade.argument == b"refuse" { Err(unknown("argument", b"refuse")) } else { Ok(Vec::new()) }
    }

    fn query(&self, _: &View, request: &[u8]) -> Answer {
        match request {
            b"count" => Ok(decimal(self.items.len())),
            b"list" => {
                let texts = self.items.iter().filter(|item| item.is_text);
                Ok(texts.map(|item| item.bytes.as_slice()).collect::<Vec<_>>().join(&b'\n'))
            }
            b"bytes" => Ok(decimal(self.items.iter().map(|item| item.bytes.len()).sum())),
            b"version" => Ok(NAME.into()),
            _ => Err(unknown("query", request)),
        }
    }

    fn save(&self, stream: &mut dyn Write) -> Result<(), String> {
        snapshot::save(self, stream).map_err(|error| error.to_string())
    }

    fn restore(_: &mut dyn Read) -> Result<List, String> {
        snapshot::restore().map_err(|error| error.to_string())
    }
}

statehouse_guest::resident!(List);

/// Splits `text` at its first space.
fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    match text.iter().position(|&byte| byte == b' ') {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (text, &[]),
    }
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Result<T, Refusal> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(|| unknown("number", text))
}

fn decimal(number: usize) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn unknown(kind: &str, text: &[u8]) -> Refusal {
    Refusal::new(1, format!("not a {kind}: {}", text[..text.len().min(100)].escape_ascii()))
}

/// Returns `size` bytes of a xorshift generator.
fn noise(seed: u64, size: usize) -> Vec<u8> {
    let mut state = (seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut bytes = vec![0; size.next_multiple_of(8)];
    for word in bytes.as_chunks_mut().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        *word = state.to_le_bytes();
    }
    bytes.truncate(size);
    bytes
}

fn spin(fuel: u64) {
    for round in 0..fuel / FUEL_PER_ROUND {
        black_box(round);
    }
}
