//! Tests the conversions of routes: names, words, and the bodies of errors.

use serde_json::{Value, json};

use super::*;
use crate::access::v1::NameStyle;
use crate::trial::check::Rng;

const WIT: &str = "package test:routes;
interface commands {
  type statehouse-decimal = string;
  type statehouse-timestamp = string;
  record line { item-id: u64, gift-note: option<string>, tags: list<tuple<string, state>> }
  variant state { not-sent, sent-to(string) }
  search: func(active: bool, tags: list<string>, page: option<u32>, price: option<f64>,
    cost: option<statehouse-decimal>, since: option<statehouse-timestamp>);
  order: func(user-name: string, count: option<u32>, lines: option<list<line>>) -> list<line>;
}";

fn with_function(check: impl FnOnce(&Function)) {
    check(Interface::parse(WIT).unwrap().function("order").unwrap().1);
}

fn style(names: NameStyle) -> JsonStyle {
    JsonStyle { names: names.into(), cases: names.into(), ..JsonStyle::default() }
}

#[test]
fn names_change_by_their_types_and_texts_stay() {
    with_function(|function| {
        let ty = function.answer.as_ref().unwrap();
        let canonical = concat!(
            r#"[{"item-id":"18446744073709551615","#,
            r#""tags":[["not-sent","not-sent"],["a",{"sent-to":"item-id"}]]}]"#
        );
        let style = JsonStyle { has_nulls: true, has_plain_integers: true, ..style(NameStyle::Camel) };
        assert_eq!(
            Restyler { style, is_inward: false }.value(ty, canonical).unwrap(),
            concat!(
                r#"[{"itemId":18446744073709551615,"giftNote":null,"#,
                r#""tags":[["not-sent","notSent"],["a",{"sentTo":"item-id"}]]}]"#
            )
        );
        for names in [NameStyle::Kebab, NameStyle::Snake, NameStyle::Pascal, NameStyle::ScreamingSnake] {
            let convert =
                |is_inward, json: &str| Restyler { style: self::style(names), is_inward }.value(ty, json);
            assert_eq!(convert(true, &convert(false, canonical).unwrap()).unwrap(), canonical);
        }
    });
}

#[test]
fn a_word_becomes_exactly_one_value_or_is_refused() {
    let pieces = ["1", "\"", ",", "\"count\":", "}", "]", "[", "\\", "null", " ", "é", "\n"];
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = Rng::of(seed);
    with_function(|function| {
        for _ in 0..5_000 {
            let word = String::from_iter((0..=rng.below(4)).map(|_| pieces[rng.below(pieces.len())]));
            let mut arguments = RouteArguments::new(function, style(NameStyle::Camel));
            arguments.add_path("userName", &word).unwrap();
            let input: Value = serde_json::from_slice(&arguments.encode().unwrap()).unwrap();
            assert_eq!(input, json!({ "order": { "user-name": word } }), "SEED={seed}");
            if let Ok(input) = arguments.add_path("count", &word).and_then(|()| arguments.encode()) {
                let count = word.trim().trim_matches('"').parse::<u32>().expect(&word);
                let input: Value = serde_json::from_slice(&input).unwrap();
                assert_eq!(input, json!({ "order": { "user-name": word, "count": count } }), "SEED={seed}");
            }
        }
    });
}

#[test]
fn the_body_of_errors_takes_values_as_json_and_only_once() {
    let filled = fill_error_body(r#"{"a":["{message}"],"b":"{}"}"#, |_| r#""{status}""#.into());
    assert_eq!(filled, r#"{"a":["{status}"],"b":"{}"}"#);
    for template in [r#"{"a":"sorry: {message}"}"#, r#"{"a":"{typo}"}"#, "{message}"] {
        assert!(responses::check_error_body(template).is_err(), "{template}");
    }
}

/// The arguments of `search` for the query string of a GET.
fn searched(query: &[(&str, &[u8])]) -> Result<Value, String> {
    let interface = Interface::parse(WIT).unwrap();
    let mut arguments = RouteArguments::new(interface.function("search").unwrap().1, JsonStyle::default());
    arguments
        .add_query(query.iter().map(|(name, word)| (name.to_string(), word.to_vec())).collect(), true)?;
    Ok(serde_json::from_slice::<Value>(&arguments.encode()?).unwrap()["search"].take())
}

#[test]
fn words_are_read_as_browsers_and_ordinary_clients_write_them() {
    assert_eq!(searched(&[("utm_term", b"Zo\xeb")]), Ok(json!({ "active": false, "tags": [] })));
    for (name, words, value) in [
        ("page", &["01"][..], json!(1)),
        ("page", &["1e3"], json!(1000)),
        ("price", &[".5"], json!(0.5)),
        ("price", &["-.5E1"], json!(-5)),
        ("cost", &["05.50"], json!("5.50")),
        ("active", &["True"], json!(true)),
        ("active", &["1"], json!(true)),
        ("active", &["0"], json!(false)),
        ("active", &["0", "1"], json!(true)),
        ("active", &["true", "false"], json!(true)),
        ("active", &["0", "false"], json!(false)),
        ("since", &["2027-01-05T10:00Z"], json!("2027-01-05T10:00:00Z")),
        ("since", &["2027-01-05T10:00:00+0100"], json!("2027-01-05T09:00:00Z")),
        ("since", &["2027-01-05T10:00:00.25 01:00"], json!("2027-01-05T09:00:00.250Z")),
    ] {
        let query = Vec::from_iter(words.iter().map(|word| (name, word.as_bytes())));
        assert_eq!(searched(&query).unwrap()[name], value, "{words:?}");
    }

    for (name, word) in [
        ("page", &b"1.000"[..]),
        ("page", b"1,000"),
        ("page", b"1 000"),
        ("page", b"15e-1"),
        ("price", b"1,5"),
        ("price", b"1.000.000"),
        ("price", b"1e"),
        ("cost", b"1e999"),
        ("active", b"maybe"),
        ("since", b"2027-01-05T10:00"),
        ("tags", b"Zo\xeb"),
    ] {
        assert!(searched(&[(name, word)]).is_err_and(|why| why.contains(name)), "{}", word.escape_ascii());
    }
    assert!(searched(&[("active", b"1"), ("active", b"maybe")]).is_err());
}

#[test]
fn a_number_that_is_read_has_the_value_that_rust_gives_it() {
    let pieces = ["0", "1", "25", "000", ".", "-", "+", "e"];
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = Rng::of(seed);
    for _ in 0..1_000 {
        let word = String::from_iter((0..=rng.below(5)).map(|_| pieces[rng.below(pieces.len())]));
        let read = |name| searched(&[(name, word.as_bytes())]).ok().map(|mut it| it[name].take().to_string());
        let value = |text: &str| text.trim_matches('"').parse::<f64>().ok().filter(|it| it.is_finite());

        assert_eq!(read("price").and_then(|it| value(&it)), value(&word), "{word}, SEED={seed}");
        for exact in ["page", "cost"].into_iter().filter_map(read) {
            assert_eq!(value(&exact), value(&word), "{word}, SEED={seed}");
        }
    }
}

#[test]
fn a_misspelled_field_is_not_among_the_ignored_ones() {
    with_function(|function| {
        let order = |line: &str| {
            let style = JsonStyle { ignores_unknown_fields: true, ..style(NameStyle::Camel) };
            RouteArguments::new(function, style).add_body("lines", line.as_bytes())
        };
        assert_eq!(order(r#"[{"itemId":1,"_itemId":1,"tags":[],"colour":1}]"#), Ok(()));
        let why = order(r#"[{"itemId":1,"tags":[],"colour":1,"gift_note":"a"}]"#).unwrap_err();
        assert!(why.contains("gift_note") && why.contains("giftNote"), "{why}");
    });
}

#[test]
fn only_a_form_has_checkboxes() {
    let interface = Interface::parse(WIT).unwrap();
    let style = JsonStyle { ignores_unknown_fields: true, ..JsonStyle::default() };
    let arguments = || RouteArguments::new(interface.function("search").unwrap().1, style);
    let word = |name: &str, value: &str| (name.to_owned(), value.as_bytes().to_vec());

    assert!(arguments().add_query(vec![word("active", "true"), word("active", "false")], false).is_err());
    assert_eq!(arguments().add_form(vec![word("csrf", "7"), word("page", "1")]), Ok(()));
    for body in [r#"["admin"]"#, "<?xml version", "YWRtaW4"] {
        assert!(arguments().add_form(vec![word(body, "")]).unwrap_err().contains("unknown argument"));
    }
}

#[test]
fn commas_separate_elements_on_request_and_a_parameter_can_list_the_nulls() {
    let interface = Interface::parse(WIT).unwrap();
    let search = interface.function("search").unwrap().1;
    let tags = |arguments: &RouteArguments| {
        serde_json::from_slice::<Value>(&arguments.encode().unwrap()).unwrap()["search"]["tags"].take()
    };
    for (has_comma_lists, expected) in [(false, json!(["a,b", "c"])), (true, json!(["a", "b", "c"]))] {
        let mut arguments =
            RouteArguments::new(search, JsonStyle { has_comma_lists, ..JsonStyle::default() });
        arguments.add_query(vec![("tags".into(), "a,b".into()), ("tags".into(), "c".into())], true).unwrap();
        assert_eq!(tags(&arguments), expected);
    }

    for (body, expected) in [
        (r#"{"active":true}"#, json!([])),
        (r#"{"active":true,"page":null,"user":{"bio":null,"links":[null]}}"#, json!(["page", "user.bio"])),
    ] {
        let mut arguments =
            RouteArguments::new(search, JsonStyle { ignores_unknown_fields: true, ..JsonStyle::default() });
        arguments.add_json(body.as_bytes()).unwrap();
        arguments.add_cleared("tags", body.as_bytes()).unwrap();
        assert_eq!(tags(&arguments), expected);
    }

    let mut arguments = RouteArguments::new(search, JsonStyle::default());
    arguments.add_json(br#"{"tags":["page"]}"#).unwrap();
    assert!(arguments.add_cleared("tags", b"").unwrap_err().contains("send it as `null`"));
}
