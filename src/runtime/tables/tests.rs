//! Tests of descriptions, rows and keys. A failure of a property names its seed.

use std::fmt::Debug;

use serde_json::{Value, json};

use super::parse::{COUNT_MAX, SCALARS, TEXT_BYTES_MAX};
use super::*;
use crate::interface::{self, Interface, Type, everyday, json_string};
use crate::trial::check::Rng;

const LOTS: &str = r#"{"format":1,"editable":true,"tables":[{"name":"lots","formerly":"items",
    "key":{"tuple":["u64","date"]},
    "versions":[{"version":1,"type":"string"},{"version":2,"type":{"record":[
        {"name":"seller","type":"string","formerly":["owner","vendor"]},
        {"name":"ends","type":{"option":"timestamp"}},
        {"name":"price","type":"decimal","default":"0.00"}]}}],
    "indexes":[{"fields":["seller","ends"]},{"fields":["price"],"unique":true}],"counted":true}],
    "tasks":[{"name":"close","formerly":["end"],"parameters":[{"name":"lot","type":"u64"}]}]}"#;

fn with_rows(ty: &str) -> String {
    format!(r#"{{"format":1,"tables":[{{"name":"t","key":"u8","versions":[{{"version":1,"type":{ty}}}]}}]}}"#)
}

fn row_type(json: &str) -> RowType {
    Description::parse(&with_rows(json)).unwrap().tables[0].value().clone()
}

#[test]
fn a_description_is_printed_for_programs_and_for_people() {
    let lots = Description::parse(LOTS).unwrap();
    assert_eq!(lots.to_json(), LOTS.replace([' ', '\n'], ""));
    let lines = [
        "table lots (formerly items): key tuple<u64, date>, version 2 (reads 1, 2), counted",
        "  seller: string (formerly owner, vendor)",
        "  ends: option<timestamp>",
        "  price: decimal = \"0.00\"",
        "  index by seller, ends",
        "  unique index by price",
        "task close(lot: u64) (formerly end)\n",
    ];
    assert_eq!(lots.to_string(), lines.join("\n"));
    assert_eq!(lots.table("items").unwrap_err(), "unknown table `items` (tables: lots)");
}

#[test]
fn mistakes_are_named_with_their_place() {
    for (from, to, expected) in [
        (r#""format":1"#, r#""format":2,"views":[]"#, "format: expected 1, found `2`"),
        (r#""format":1,"#, "", "missing member `format`"),
        (r#""date"]"#, r#""date",]"#, "at line 2"),
        ("unique", "Unique", "tables[lots].indexes[1]: unknown member `Unique` (members: fields, unique)"),
        (r#""counted":true"#, r#""counted":true,"counted":false"#, "duplicate member `counted`"),
        (r#""counted":true"#, r#""counted":"no""#, "tables[lots].counted: expected bool"),
        ("decimal", "money", "type.record[price].type: unknown type `money`: use bool, u8"),
        ("0.00", "0,00", "record[price].default: expected decimal"),
        ("date", "f64", "tables[lots].key: a key cannot be of type `tuple<u64, f64>`"),
        (r#""version":2"#, r#""version":1"#, "ascending order"),
        (r#""version":1"#, r#""version":0"#, "at least 1"),
        ("vendor", "price", "the field `price` occurs twice"),
        ("items", "lots", "the table `lots` occurs twice"),
        ("items", r"a\u0000", "contains U+0000"),
        (r#"["end"]"#, r#""end""#, "tasks[close].formerly: expected an array"),
        (r#"["price"]"#, r#"["owner"]"#, "unknown field `owner` (fields: seller, ends, price)"),
        (r#"["price"]"#, r#"["seller","ends"]"#, "the index `seller, ends` occurs twice"),
        (r#"["price"]"#, "[]", "must have 1 to 8"),
        ("option", "list", "`ends` of type `list<timestamp>` cannot be indexed"),
        (r#""option":"timestamp""#, r#""map":["date","u8"]"#, "a string or integer as key"),
    ] {
        let message = Description::parse(&LOTS.replace(from, to)).expect_err(to);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn descriptions_and_their_defaults_are_bounded() {
    let nested = |depth: usize| format!(r#"{}"s8"{}"#, r#"{"list":"#.repeat(depth), "}".repeat(depth));
    row_type(&nested(31));
    let large = json!({ "record": [{ "name": "a", "type": "string", "default": "x".repeat(100_000) }] });
    for (ty, expected) in [
        (nested(32), "32 levels"),
        (nested(5_000), "32 levels"),
        (" ".repeat(TEXT_BYTES_MAX), "the limit is 1048576"),
        (json!({ "tuple": vec!["u8"; COUNT_MAX + 1] }).to_string(), "the limit is 10000"),
        (json!({ "record": [{ "name": "b", "type": large, "default": {} }] }).to_string(), "missing field"),
    ] {
        let message = Description::parse(&with_rows(&ty)).unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
    let list = row_type(&json!({ "list": large }).to_string());
    assert!(list.canonical(&format!("[{}{{}}]", "{},".repeat(1_000))).is_err());
}

#[test]
fn rows_get_present_names_and_defaults_and_keep_the_order_of_maps() {
    let lot = Description::parse(LOTS).unwrap().tables[0].value().clone();
    assert_eq!(lot.canonical(r#"{"ends":null, "owner":"a"}"#).unwrap(), r#"{"seller":"a","price":"0.00"}"#);
    for (row, expected) in [
        ("{}", "missing field `seller` of type string"),
        (r#"{"owner":"a","seller":"b"}"#, "duplicate field"),
        (r#"{"seller":"a","prize":1}"#, "unknown field `prize`"),
        (r#"{"seller":"a","price":null}"#, "price: expected decimal"),
    ] {
        assert!(lot.canonical(row).unwrap_err().contains(expected), "{row}");
    }
    let map = r#"{"map":["u8","u64"]}"#;
    for (ty, word, canonical) in [
        (map, r#"{ "2":9007199254740993,"1":0}"#, Some(r#"{"2":"9007199254740993","1":"0"}"#)),
        (map, r#"{"2":0,"1":0,"2":0}"#, None),
        (r#"{"set":"u8"}"#, "[9, 10, 9]", Some("[10,9]")),
        (r#"{"enum":["5\" disk"]}"#, "5\" disk", Some(r#""5\" disk""#)),
        (r#"{"option":"date"}"#, "2027-01-31", Some(r#""2027-01-31""#)),
        (r#""any""#, "[1.10,\n{}]", Some("[1.10,{}]")),
        (r#""any""#, "[1}", None),
    ] {
        assert_eq!(row_type(ty).canonical_word(word).ok().as_deref(), canonical, "{word}");
    }
}

#[test]
fn the_store_has_the_oldest_names_and_people_see_the_present_ones() {
    let lots = Description::parse(LOTS).unwrap();
    let (table, index) = (&lots.tables[0], &lots.tables[0].indexes[0]);
    assert_eq!(table.entry_prefix(index), b"\0i\0items\x002,owner:s,ends:?t\0");
    assert_eq!(table.ready_key(index), b"\0ready\0items\x002,owner:s,ends:?t");
    assert_eq!(table.count_key(), b"\0count\0items");
    assert_eq!(index.encode_fields(r#"{"seller":"a","price":"1"}"#).unwrap(), b"a\0\x01\0");
    assert_eq!(index.row_key(b"a\0\x01\0key"), Some(&b"key"[..]));
    let key = table.key.encode_key(r#"[18446744073709551615,"2027-01-31"]"#).unwrap();
    let text = |key: &[u8]| row_key_text(key, Some(&lots));
    assert_eq!(
        text(&[table.row_prefix(), key].concat()).unwrap(),
        "lots 18446744073709551615 \"2027-01-31\""
    );
    assert_eq!((text(b"items\0a\0\x01"), text(b"other\0a\0\x01")), (None, Some("other \"a\"".into())));
}

#[test]
fn a_component_carries_its_description_beside_its_interface() {
    let (plain, lots) = (b"\0asm\x0d\0\x01\0", Description::parse(LOTS).unwrap());
    let typed = interface::section::write(plain, &Interface::parse("package a:b;").unwrap());
    let described = section::write(&section::write(&typed, &Description::default()), &lots);
    assert_eq!((section::read(&typed), section::read(&described)), (Ok(None), Ok(Some(lots))));
    assert_eq!(interface::section::read(&described), interface::section::read(&typed));
    assert_eq!(*section::remove_with_interface(&described), *plain);
}

#[test]
fn progress_is_read_and_other_bytes_have_none() {
    let row = br#"{"timer":"7","tables":[{"table":"t","done":false,"visited":"200","failed":"1",
        "duplicates":"2","failures":[{"key":"5","reason":"no"}]}]}"#;
    let (table, failures) = ("t".into(), vec![("5".into(), "no".into())]);
    let expected = IndexProgress { table, is_done: false, visited: 200, failed: 1, duplicates: 2, failures };
    assert_eq!((index_progress(row), index_progress(b"[1]")), (vec![expected], vec![]));
}

#[test]
fn the_shared_examples_of_keys_are_encoded_and_decoded() {
    let cases: Value =
        serde_json::from_str(include_str!("../../../tests/typed/examples/cases.json")).unwrap();
    for case in cases["keys"].as_array().unwrap() {
        let [function, input, bytes] = ["function", "input", "hex"].map(|name| case[name].as_str().unwrap());
        let ty = match function.trim_start_matches("echo-") {
            "tuple" => row_type(r#"{"tuple":["string","s64"]}"#),
            "dated-price" => row_type(r#"{"tuple":["decimal","date"]}"#),
            "enum" => row_type(r#"{"enum":["red","dark-green"]}"#),
            scalar => row_type(&json_string(scalar)),
        };
        assert_eq!(hex::encode(ty.encode_key(input).unwrap()), bytes, "{case}");
        assert_eq!(ty.decode_key(&hex::decode(bytes).unwrap()).unwrap(), input, "{case}");
    }
}

#[test]
fn extreme_floats_and_decimals_are_in_order() {
    let (large, small) = ("9".repeat(100), format!("0.{}1", "0".repeat(98)));
    let decimals = format!(r#""-{large}" "-{small}" "0" "{small}" "{large}""#);
    for (ty, values) in [(Type::F32, r#""-Infinity" 0 0.1 "Infinity" "NaN""#), (Type::Decimal, &decimals)] {
        let ty = RowType::Scalar(ty);
        let keys = Vec::from_iter(values.split(' ').map(|json| ty.encode_key(json).unwrap()));
        assert!(keys.is_sorted() && keys.iter().map(|key| ty.decode_key(key).unwrap()).eq(values.split(' ')));
        assert_eq!(ty.encode_key("-0.0"), ty.encode_key("0"));
    }
}

/// Checks keys that begin with an optional `ty`. `generate` returns a value and its JSON.
fn assert_keys_sort_as_values<V: PartialOrd + Debug>(ty: Type, generate: impl Fn(&mut Rng) -> (V, String)) {
    let ty =
        RowType::Tuple(vec![RowType::Option(Box::new(RowType::Scalar(ty))), RowType::Scalar(Type::Bool)]);
    for seed in 0..500 {
        let mut rng = Rng::of(seed);
        let [a, b] = [(); 2].map(|()| {
            let ((value, json), last) =
                ((!rng.one_in(10)).then(|| generate(&mut rng)).unzip(), rng.one_in(2));
            (
                (value, last),
                ty.encode_key(&format!("[{},{last}]", json.as_deref().unwrap_or("null"))).unwrap(),
            )
        });
        assert_eq!(a.0.partial_cmp(&b.0), a.1.partial_cmp(&b.1), "seed {seed}: {a:?} {b:?}");
        let (at, mut key) = (rng.below(a.1.len()), a.1);
        assert!(ty.decode_key(&key).is_some() && ty.decode_key(&key[..at]).is_none(), "seed {seed}: {ty}");
        key[at] = rng.number() as u8;
        assert!(ty.decode_key(&key).is_none_or(|json| ty.encode_key(&json) == Ok(key)), "seed {seed}: {ty}");
    }
}

#[test]
fn the_order_of_keys_is_the_order_of_their_values() {
    fn with_text<V: Copy>(value: V, text: impl Fn(V) -> Option<String>) -> (V, String) {
        (value, json_string(&text(value).unwrap()))
    }
    let signed = |rng: &mut Rng, bits: usize| rng.number().cast_signed() >> (63 - rng.below(bits));
    assert_keys_sort_as_values(Type::U64, |rng| with_text(rng.number(), |n| Some(n.to_string())));
    assert_keys_sort_as_values(Type::S64, |rng| with_text(signed(rng, 64), |n| Some(n.to_string())));
    assert_keys_sort_as_values(Type::Date, |rng| with_text(signed(rng, 20), everyday::date_text));
    assert_keys_sort_as_values(Type::Timestamp, |rng| with_text(signed(rng, 56), everyday::timestamp_text));
    assert_keys_sort_as_values(Type::Uuid, |rng| {
        with_text(u128::from(rng.number()) << rng.below(65), |n| Some(everyday::uuid_text(&n.to_be_bytes())))
    });
    assert_keys_sort_as_values(Type::F64, |rng| {
        let json = format!("{}e{}", signed(rng, 50), signed(rng, 9));
        (json.parse::<f64>().unwrap(), json)
    });
    assert_keys_sort_as_values(Type::Decimal, |rng| {
        let (units, scale) = (signed(rng, 8) * 10_i64.pow(rng.below(3) as u32), rng.below(5));
        let json = format!("{:.scale$}", units as f64 / 10_f64.powi(scale as i32));
        (units * 10_i64.pow(4 - scale as u32), json)
    });
    assert_keys_sort_as_values(Type::String, |rng| {
        let text: String = (0..rng.below(4)).map(|_| ['\0', '\x01', '"', '～', '😀'][rng.below(5)]).collect();
        (text.clone(), json_string(&text))
    });
}

fn random_type(rng: &mut Rng, depth: usize) -> Value {
    let choice = if depth == 0 { 0 } else { rng.below(11) };
    let mut inner = || random_type(rng, depth.saturating_sub(1));
    match choice {
        1 => json!({ "list": { "set": inner() } }),
        2 => json!({ "option": inner() }),
        3 => json!({ "tuple": [inner(), "any"] }),
        4 => json!({ "map": ["s64", inner()] }),
        5 => json!({ "result": { "err": inner() } }),
        6 => json!({ "variant": [{ "name": "a" }, { "name": "\"]", "type": inner() }] }),
        7 => json!({ "flags": ["ä", "b"] }),
        8 | 9 => json!({ "record": [
            { "name": "a", "type": inner(), "formerly": ["\\"] },
            { "name": "b", "type": { "enum": ["x", "y"] }, "default": "y" },
        ] }),
        _ => json!(RowType::Scalar(SCALARS[rng.below(SCALARS.len())].clone()).to_string()),
    }
}

#[test]
fn random_descriptions_survive_printing_and_damage() {
    for seed in 0..500 {
        let mut rng = Rng::of(seed);
        let ty = random_type(&mut rng, 4);
        let json = Description::parse(&with_rows(&format!("{ty:#}"))).unwrap().to_json();
        let printed: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(printed["tables"][0]["versions"][0]["type"], ty, "seed {seed}");
        for mut damaged in [json.into_bytes(), LOTS.into()] {
            let at = rng.below(damaged.len());
            damaged[at] = b"\"\\{}[],:0a \xff"[rng.below(12)];
            if let Ok(accepted) = Description::parse(&String::from_utf8_lossy(&damaged)) {
                assert_eq!(Description::parse(&accepted.to_json()), Ok(accepted), "seed {seed}");
            }
        }
    }
}
