//! A model of rows and their readers, which shares no code with the comparison. A field has an id, which
//! stays when it is renamed.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::trial::check::generate::Rng;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const SCALARS: [&str; 9] = ["bool", "u8", "s8", "u32", "u64", "f64", "string", "bytes", "date"];

#[derive(Clone, Debug)]
pub enum Shape {
    Scalar(&'static str),
    /// A `list`, `set`, `option` or `map`.
    Of(&'static str, Box<Shape>),
    /// An `enum` or `flags`.
    Names(&'static str, Vec<&'static str>),
    Variant(Vec<(&'static str, Shape)>),
    Record(Vec<Member>),
}

#[derive(Clone, Debug)]
pub struct Member {
    id: u64,
    /// Oldest first.
    names: Vec<&'static str>,
    shape: Shape,
    default: Option<Value>,
}

/// The values of a row by their paths, each with whether it is only a field's default.
pub type Meaning = BTreeMap<String, (String, bool)>;

fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len())].clone()
}

impl Shape {
    pub fn draw(rng: &mut Rng, depth: usize) -> Shape {
        match if depth == 0 { 0 } else { rng.below(8) } {
            0 | 1 => Shape::Scalar(pick(rng, &SCALARS)),
            2 => Shape::Names(pick(rng, &["enum", "flags"]), NAMES[..2].to_vec()),
            3 => Shape::Of(pick(rng, &["list", "map"]), Box::new(Shape::draw(rng, depth - 1))),
            4 => Shape::Variant(Vec::from(["a", "b"].map(|name| (name, Shape::draw(rng, depth - 1))))),
            _ => Shape::Record(Vec::from(["a", "b"].map(|name| Member::draw(rng, name, depth - 1)))),
        }
    }

    /// Makes one edit, which may leave the type invalid.
    pub fn edit(&mut self, rng: &mut Rng) {
        let (name, choice) = (pick(rng, &NAMES), rng.below(12));
        match (&mut *self, choice) {
            (Shape::Of("option", inner), 0..4) => *self = (**inner).clone(),
            (_, 0) => *self = Shape::Of("option", Box::new(self.clone())),
            (Shape::Scalar(_), _) | (_, 1) => *self = Shape::draw(rng, 0),
            (Shape::Of(kind @ ("list" | "set"), inner), 2..8) if matches!(**inner, Shape::Scalar(_)) => {
                *kind = if *kind == "list" { "set" } else { "list" };
            }
            (Shape::Of(_, inner), _) => inner.edit(rng),
            (Shape::Names(_, names), _) if names.len() > 1 && names.contains(&name) => {
                names.retain(|own| *own != name)
            }
            (Shape::Names(_, names), _) => names.push(name),
            (Shape::Variant(cases), 2..5) if cases.len() > 1 => drop(cases.remove(0)),
            (Shape::Variant(cases), 5..8) => cases.push((name, Shape::draw(rng, 1))),
            (Shape::Variant(cases), _) => cases[0].1.edit(rng),
            (Shape::Record(members), _) if choice < 4 || members.is_empty() => {
                members.push(Member::draw(rng, name, 1))
            }
            (Shape::Record(members), 4) => drop(members.remove(rng.below(members.len()))),
            (Shape::Record(members), _) => {
                let position = rng.below(members.len());
                members[position].edit(rng, name);
            }
        }
    }

    pub fn describe(&self) -> Value {
        match self {
            Shape::Scalar(name) => json!(name),
            Shape::Of("map", inner) => json!({ "map": ["string", inner.describe()] }),
            Shape::Of(kind, inner) => json!({ *kind: inner.describe() }),
            Shape::Names(kind, names) => json!({ *kind: names }),
            Shape::Variant(cases) => {
                let cases =
                    cases.iter().map(|(name, shape)| json!({ "name": name, "type": shape.describe() }));
                json!({ "variant": Vec::from_iter(cases) })
            }
            Shape::Record(members) => {
                json!({ "record": Vec::from_iter(members.iter().map(Member::describe)) })
            }
        }
    }

    pub fn write(&self, rng: &mut Rng) -> Value {
        match self {
            Shape::Scalar("bool") => json!(rng.one_in(2)),
            Shape::Scalar("u8") => json!(pick(rng, &[0, 1, 200])),
            Shape::Scalar("s8") => json!(pick(rng, &[0, 1, -1])),
            Shape::Scalar("u32") => json!(pick(rng, &[0, 1, 70_000])),
            Shape::Scalar("f64") => pick(rng, &[json!(1), json!(0.5)]),
            Shape::Scalar("u64" | "bytes") => json!(pick(rng, &["1000", "2000"])),
            Shape::Scalar("date") => json!("2027-01-01"),
            Shape::Scalar(_) => json!(pick(rng, &["a", "1000", "2027-01-01"])),
            Shape::Of("option", _) if rng.one_in(3) => Value::Null,
            Shape::Of("option", inner) => inner.write(rng),
            Shape::Of("map", inner) => json!({ "a": inner.write(rng) }),
            Shape::Of("set", inner) => json!([inner.write(rng)]),
            Shape::Of(_, inner) => (0..rng.below(3)).map(|_| inner.write(rng)).collect(),
            Shape::Names("enum", names) => json!(pick(rng, names)),
            Shape::Names(_, names) => names.iter().copied().filter(|_| rng.one_in(2)).collect(),
            Shape::Variant(cases) => {
                let (name, shape) = pick(rng, cases);
                json!({ name: shape.write(rng) })
            }
            Shape::Record(members) => {
                let values =
                    members.iter().map(|own| (own.names.last().unwrap().to_string(), own.shape.write(rng)));
                Map::from_iter(values.filter(|(_, value)| !value.is_null())).into()
            }
        }
    }

    /// Reads leniently, as the libraries do. `None` if that fails.
    pub fn read(&self, value: &Value, path: &str) -> Option<Meaning> {
        let leaf = |text: String| Some(Meaning::from([(path.to_owned(), (text, false))]));
        let below = |shape: &Shape, value: &Value, step: &str| shape.read(value, &format!("{path}/{step}"));
        let parts: Option<Vec<Meaning>> = match self {
            Shape::Scalar(name) => return leaf(read_scalar(name, value)?),
            Shape::Of("option", _) if value.is_null() => return leaf("none".into()),
            Shape::Of("option", inner) => return inner.read(value, path),
            Shape::Of("map", inner) => {
                value.as_object()?.iter().map(|(key, value)| below(inner, value, key)).collect()
            }
            Shape::Of(kind, inner) => {
                let mut elements = value.as_array()?.clone();
                if *kind == "set" {
                    elements.sort_by_key(Value::to_string);
                    elements.dedup();
                }
                elements.iter().enumerate().map(|(at, value)| below(inner, value, &at.to_string())).collect()
            }
            Shape::Names("enum", names) => {
                return leaf(value.to_string()).filter(|_| names.iter().any(|name| value == name));
            }
            Shape::Names(_, names) => {
                let known = value.as_array()?.iter().filter(|flag| names.iter().any(|name| *flag == name));
                return leaf(Value::from_iter(known.cloned()).to_string());
            }
            Shape::Variant(cases) => {
                let (name, shape) = cases.iter().find(|(name, _)| value.get(name).is_some())?;
                return below(shape, &value[name], name);
            }
            Shape::Record(members) => {
                value.as_object()?;
                members.iter().map(|own| own.read(value, &format!("{path}/{}", own.id))).collect()
            }
        };
        Some(parts?.into_iter().flatten().chain(leaf("parts".into())?).collect())
    }
}

fn read_scalar(name: &str, value: &Value) -> Option<String> {
    let is_within =
        |least: i64, most: i64| value.as_i64().is_some_and(|number| (least..=most).contains(&number));
    let fits = match (name, value.as_str()) {
        ("u64", Some(text)) => return Some(text.parse::<u64>().ok()?.to_string()),
        ("bytes", Some(text)) => return (text.len() == 4).then(|| format!("bytes {text}")),
        ("date", Some(text)) => text.len() == 10,
        ("string", Some(_)) => true,
        ("bool", _) => value.is_boolean(),
        ("u8", _) => is_within(0, 255),
        ("s8", _) => is_within(-128, 127),
        ("u32" | "u64", _) => is_within(0, i64::MAX),
        ("f64", _) => value.is_number(),
        _ => false,
    };
    fits.then(|| value.to_string())
}

impl Member {
    fn draw(rng: &mut Rng, name: &'static str, depth: usize) -> Member {
        let shape = Shape::draw(rng, depth);
        let default = rng.one_in(2).then(|| shape.write(rng));
        Member { id: rng.number(), names: vec![name], shape, default }
    }

    fn edit(&mut self, rng: &mut Rng, name: &'static str) {
        match rng.below(8) {
            0 => self.names.push(name),
            1 => self.names = vec![name],
            2 if self.names.len() > 1 => drop(self.names.drain(..1)),
            3 => self.default = None,
            4 => self.default = Some(self.shape.write(rng)).filter(|value| !value.is_null()),
            _ => self.shape.edit(rng),
        }
        self.default.take_if(|_| matches!(self.shape, Shape::Of("option", _)));
    }

    fn describe(&self) -> Value {
        let (name, formerly) = self.names.split_last().unwrap();
        let mut field = json!({ "name": name, "formerly": formerly, "type": self.shape.describe() });
        if let Some(default) = &self.default {
            field["default"] = default.clone();
        }
        field
    }

    fn read(&self, record: &Value, path: &str) -> Option<Meaning> {
        let absent = self.default.as_ref().unwrap_or(&Value::Null);
        let value = self.names.iter().rev().find_map(|name| record.get(name)).unwrap_or(absent);
        let mut meaning = self.shape.read(value, path)?;
        if self.shape.read(absent, path).as_ref() == Some(&meaning) {
            meaning.values_mut().for_each(|(_, is_default)| *is_default = true);
        }
        Some(meaning)
    }
}
