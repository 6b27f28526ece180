//! Tests the behaviour that the shared examples in `tests/typed` do not cover.

use std::collections::BTreeMap;
use std::fmt::Debug;

use statehouse_codec::{Mode, Type, UnknownCase, decode, encode};

#[derive(Debug, PartialEq, Type)]
struct Order {
    id: u64,
    state: Option<State>,
    rights: Option<Rights>,
    lines: Option<BTreeMap<String, Vec<(char, f32)>>>,
}

#[derive(Debug, PartialEq, Type)]
enum State {
    Open,
    #[wit(unknown)]
    Unknown(UnknownCase),
}

#[derive(Debug, PartialEq, Type)]
#[wit(flags)]
struct Rights {
    read: bool,
}

fn error(json: &str, mode: Mode) -> String {
    decode::<Order>(json.as_bytes(), mode).unwrap_err().to_string()
}

#[test]
fn only_lenient_reading_accepts_what_a_newer_version_adds() {
    for (added, written) in [
        (r#""new":[{"a":"}"},-1.5e3,null]"#, ""),
        (r#""state":{"held":[1]}"#, r#","state":{"held":[1]}"#),
        (r#""state": "shut""#, r#","state":"shut""#),
        (r#""rights":["fly","read"]"#, r#","rights":["read"]"#),
    ] {
        let json = format!(r#"{{{added},"id":1}}"#);
        let order: Order = decode(json.as_bytes(), Mode::Lenient).unwrap();
        assert_eq!(encode(&order), format!(r#"{{"id":"1"{written}}}"#));
        assert!(error(&json, Mode::Strict).contains("unknown"), "{json}");
    }
}

#[test]
fn nesting_is_limited_to_64_levels() {
    let nested = |levels: usize| format!(r#"{{"id":1,"x":{}{}}}"#, "[".repeat(levels), "]".repeat(levels));
    assert!(decode::<Order>(nested(63).as_bytes(), Mode::Lenient).is_ok());
    for levels in [64, 1_000_000] {
        assert!(error(&nested(levels), Mode::Lenient).contains("limit of 64 levels"));
    }
}

#[test]
fn errors_have_the_path_and_a_short_quote() {
    let json = format!(r#"{{"id":1,"lines":{{"a":[["x",1],["{}",1]]}}}}"#, "é".repeat(100));
    let expected = format!(r#"lines["a"][1][0]: expected char, found "{}..."#, "é".repeat(39));
    assert_eq!(error(&json, Mode::Strict), expected);
}

#[test]
fn damaged_json_never_panics_and_truncated_json_is_refused() {
    let json =
        r#"{"id":"1","x":[true],"state":{"é":0},"lines":{"\ud83d\ude00é\n":[["ä",1.5e2]]}}"#.as_bytes();
    assert!(decode::<Order>(json, Mode::Lenient).is_ok());
    for at in 0..json.len() {
        assert!(decode::<Order>(&json[..at], Mode::Lenient).is_err());
        for inserted in ["", "\"", "\\", "\\u", "é", ",", "}", "]", "-", "\0"] {
            let damaged = [&json[..at], inserted.as_bytes(), &json[at + 1..]].concat();
            let _ = decode::<Order>(&damaged, Mode::Lenient);
        }
    }
}

#[test]
fn a_tie_between_shortest_digits_goes_to_the_even_one() {
    assert_eq!(encode(&2_f64.powi(-25)), "2.9802322387695312e-8");
    assert_eq!(encode(&(2_097_152.0_f32 + 0.25)), "2097152.2");
}

#[test]
fn numbers_and_base64_have_one_form() {
    for json in ["-0", "01", "1.", "+1"] {
        assert!(decode::<i32>(json.as_bytes(), Mode::Strict).is_err(), "{json}");
    }
    for json in [".5", "1.", "01", "1e", "inf", "NaN"] {
        assert!(decode::<f64>(json.as_bytes(), Mode::Strict).is_err(), "{json}");
    }
    for json in [r#""AP9=""#, r#""A===""#, r#""====""#, r#""AA==AA==""#] {
        assert!(decode::<Vec<u8>>(json.as_bytes(), Mode::Strict).is_err(), "{json}");
    }
}

/// White space before a value makes the reader leave out its shortcuts.
fn assert_shortcut_agrees<T: Type + PartialEq + Debug>(json: &str) {
    let [short, general] = [json, &format!(" {json}")].map(|json| decode::<T>(json.as_bytes(), Mode::Strict));
    assert_eq!(short, general, "{json}");
    let padding = " ".repeat(20);
    let [short, general] = ["", " "].map(|space| format!("[{space}{json}]{padding}"));
    assert_eq!(decode::<(T,)>(short.as_bytes(), Mode::Strict), decode(general.as_bytes(), Mode::Strict));
}

#[test]
fn the_shortcuts_for_integers_and_strings_agree_with_the_general_reader() {
    let ends = ["", "0", "9", ".0", "e1", "x", " ", ",", "\"", "\\n", "\\u0031", "\n", "é"];
    for (len, end) in (0..20).flat_map(|len| ends.map(|end| (len, end))) {
        for start in ["", "0", "-"] {
            let text = format!("{start}{}{end}", &"2567890123456789012"[..len]);
            for json in [format!("\"{text}\""), format!("\"{text}"), text] {
                assert_shortcut_agrees::<u8>(&json);
                assert_shortcut_agrees::<i32>(&json);
                assert_shortcut_agrees::<i64>(&json);
                assert_shortcut_agrees::<u64>(&json);
                assert_shortcut_agrees::<String>(&json);
            }
        }
    }
}

#[test]
fn the_shortcut_for_records_agrees_with_the_general_reader() {
    let parts = [
        "",
        r#""id":1"#,
        r#""id":"x""#,
        r#""state":"open""#,
        r#""rights":null"#,
        r#""lines":{}"#,
        r#""é":0"#,
    ];
    for (len, number) in (0..=4).flat_map(|len| (0..parts.len().pow(len)).map(move |number| (len, number))) {
        let fields: Vec<_> = (0..len).map(|at| parts[number / parts.len().pow(at) % parts.len()]).collect();
        let json = format!("{{{}}}", fields.join(","));
        for mode in [Mode::Strict, Mode::Lenient] {
            let general = decode::<Order>(json.replace(':', " :").as_bytes(), mode);
            assert_eq!(decode(json.as_bytes(), mode), general, "{json}");
        }
    }
}
