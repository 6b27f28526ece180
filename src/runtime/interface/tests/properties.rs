//! Properties of random interfaces and values. A failure names its seed.

use serde_json::Value;

use super::{assert_survives_printing, command};
use crate::interface::{Function, Interface, Sampler, everyday};
use crate::trial::check::Rng;

const SEEDS: u64 = 200;

const NAMES: [&str; 8] = ["a", "a-type", "from", "list", "constructor", "HTTP-url", "v2", "ok"];
const KEYS: [&str; 9] = ["string", "u8", "u16", "u32", "u64", "s8", "s16", "s32", "s64"];

/// Generates interfaces and damage from a seed.
struct Random(Rng);

impl Random {
    fn new(seed: u64) -> Random {
        Random(Rng::of(seed))
    }

    fn below(&mut self, end: usize) -> usize {
        self.0.below(end)
    }

    /// Returns a type that may refer to the first `defined` names, by their aliases `t0`, `t1` and so on.
    fn ty(&mut self, defined: usize, depth: usize) -> String {
        let choice = self.below(if depth == 0 { 3 } else { 9 });
        let mut inner = || self.ty(defined, depth.saturating_sub(1));
        match choice {
            3 => format!("list<{}>", inner()),
            4 => format!("option<tuple<{}>>", inner()),
            5 => format!("tuple<{}, option<u8>, {}>", inner(), inner()),
            6 => format!("result<{}, {}>", inner(), inner()),
            7 => format!("result<_, {}>", inner()),
            8 => format!("map<{1}, {0}>", inner(), KEYS[self.below(KEYS.len())]),
            2 if defined > 0 => format!("t{}", self.below(defined)),
            1 => ["bool", "f32", "f64", "char", "list<u8>", "result"][self.below(6)].into(),
            0 if self.below(3) == 0 => everyday::ALIASES[self.below(4)].0.into(),
            _ => KEYS[self.below(KEYS.len())].into(),
        }
    }

    /// Returns one to three members, each with a name and the text of `rest`.
    fn members(&mut self, mut rest: impl FnMut(&mut Random) -> String) -> String {
        let (first, count) = (self.below(NAMES.len() - 2), 1 + self.below(3));
        NAMES[first..first + count].iter().map(|name| format!("/// A\n%{name}{},", rest(self))).collect()
    }

    fn wit(&mut self) -> String {
        let (mut types, mut imports, mut functions) = (String::new(), String::new(), String::new());
        for (alias, _) in &everyday::ALIASES {
            types += &format!("type {alias} = string;");
            imports += &format!("use types.{{{alias}}};");
        }
        for (index, name) in NAMES.iter().enumerate() {
            let (keyword, members) = match self.below(6) {
                0 => ("enum", self.members(|_| String::new())),
                1 => ("flags", self.members(|_| String::new())),
                2 | 3 => ("variant", self.members(|random| format!("({})", random.ty(index, 2))) + "none"),
                _ => ("record", self.members(|random| format!(": {}", random.ty(index, 2)))),
            };
            types += &format!("{keyword} %{name} {{ {members} }} type t{index} = %{name};\n");
            imports += &format!("use types.{{t{index}}};");
            let parameters = self.members(|random| format!(": {}", random.ty(NAMES.len(), 3)));
            functions += &format!("%{name}: func({parameters}) -> {};\n", self.ty(NAMES.len(), 2));
        }
        format!("package a:b; interface types {{ {types} }} interface commands {{ {imports} {functions} }}")
    }

    /// Removes, repeats or replaces a byte.
    fn damage(&mut self, text: &str) -> Vec<u8> {
        const BYTES: &[u8] = b"\"\\{}[]<>(),:;-+.0e u/*%@\n\0\xff";
        let (mut bytes, at) = (text.as_bytes().to_vec(), self.below(text.len()));
        match self.below(3) {
            0 => drop(bytes.remove(at)),
            1 => bytes.insert(at, bytes[at]),
            _ => bytes[at] = BYTES[self.below(BYTES.len())],
        }
        bytes
    }
}

#[test]
fn random_interfaces_survive_printing_and_damage() {
    for seed in 0..SEEDS {
        let mut random = Random::new(seed);
        let wit = random.wit();
        let interface = Interface::parse(&wit).unwrap_or_else(|why| panic!("seed {seed}: {why}\n{wit}"));
        assert_survives_printing(&interface);
        match Interface::parse(&String::from_utf8_lossy(&random.damage(&wit))) {
            Ok(damaged) => assert_survives_printing(&damaged),
            Err(why) => assert!(!why.contains("the parser of WIT failed"), "seed {seed}"),
        }
    }
}

#[test]
fn a_value_has_one_form_however_it_is_written() {
    for seed in 0..SEEDS {
        let mut random = Random::new(seed);
        for function in Interface::parse(&random.wit()).unwrap().commands {
            let sample = Sampler::new(|end| random.below(end)).arguments(&function);
            let canonical = canonical(&function, sample.as_bytes());
            assert!(canonical.is_ok(), "seed {seed}: {sample}: {canonical:?}");
            // `serde_json` sorts the keys, and writes floats in its own way.
            let value: Value = serde_json::from_str(&sample).unwrap();
            assert_eq!(
                function.canonical_arguments(format!("{value:#}").as_bytes()),
                canonical,
                "seed {seed}"
            );
            let written: Value = serde_json::from_str(&canonical.unwrap()).unwrap();
            assert!(is_same(&value, &written), "seed {seed}: {value} became {written}");
            for _ in 0..10 {
                let damaged = random.damage(&sample);
                if self::canonical(&function, &damaged).is_ok() {
                    assert!(serde_json::from_slice::<Value>(&damaged).is_ok(), "seed {seed}: {damaged:?}");
                }
            }
        }
    }
}

/// Returns the canonical form, after checking that it is its own canonical form.
fn canonical(function: &Function, json: &[u8]) -> Result<String, String> {
    let canonical = function.canonical_arguments(json)?;
    assert_eq!(function.canonical_arguments(canonical.as_bytes()).as_ref(), Ok(&canonical));
    Ok(canonical)
}

/// Compares values, apart from fields that are null and left out.
fn is_same(given: &Value, written: &Value) -> bool {
    match (given, written) {
        (Value::Object(given), Value::Object(written)) => {
            written.keys().all(|key| given.contains_key(key))
                && given.iter().all(|(key, value)| is_same(value, written.get(key).unwrap_or(&Value::Null)))
        }
        (Value::Array(given), Value::Array(written)) => {
            given.len() == written.len() && given.iter().zip(written).all(|(a, b)| is_same(a, b))
        }
        _ => given == written,
    }
}

#[test]
fn floats_keep_their_bits() {
    let (function, mut random) = (command("x: f64, y: f32"), Random::new(1));
    for _ in 0..10_000 {
        let (x, y) = (f64::from_bits(random.0.number()), f32::from_bits(random.0.number() as u32));
        if x.is_finite() && y.is_finite() {
            let written = canonical(&function, format!(r#"{{"x":{x:e},"y":{y}}}"#).as_bytes()).unwrap();
            let parts: Vec<&str> = written.split([':', ',', '}']).collect();
            assert_eq!((parts[1].parse(), parts[3].parse()), (Ok(x), Ok(y)), "{written}");
        }
    }
}
