//! Tests of interfaces: the shared examples, refusals and limits.

mod properties;

use serde_json::Value;

use super::parse::TEXT_BYTES_MAX;
use super::*;

const ECHO: &str = include_str!("../../../tests/typed/examples/interface.wit");
const SEATS: &str = include_str!("../../../tests/typed/seats/interface.wit");
const CASES: &str = include_str!("../../../tests/typed/examples/cases.json");

fn parse(body: &str) -> Result<Interface, String> {
    Interface::parse(&format!("package a:b;\n{body}"))
}

/// Returns the command `f` with these parameters.
fn command(parameters: &str) -> Function {
    let types = "enum colour { red, green } variant shape { point, circle(f64) }";
    parse(&format!("interface commands {{ {types} f: func({parameters}); }}")).unwrap().commands.remove(0)
}

fn text(call: Result<Vec<u8>, String>) -> Result<String, String> {
    call.map(|bytes| String::from_utf8(bytes).unwrap())
}

fn assert_survives_printing(interface: &Interface) {
    for wit in [interface.to_wit(), interface.to_stored_wit()] {
        assert_eq!(Interface::parse(&wit).as_ref(), Ok(interface), "{wit}");
    }
}

#[test]
fn the_shared_examples_are_encoded_or_refused() {
    let (echo, cases) = (Interface::parse(ECHO).unwrap(), serde_json::from_str::<Value>(CASES).unwrap());
    let encode = |case: &Value| {
        let (_, function) = echo.function(case["function"].as_str().unwrap()).unwrap();
        text(
            function
                .encode_arguments(format!("{{\"value\":{}}}", case["input"].as_str().unwrap()).as_bytes()),
        )
    };
    for case in cases["valid"].as_array().unwrap() {
        let arguments = match case["output"].as_str().unwrap() {
            "null" => "{}".into(),
            output => format!("{{\"value\":{output}}}"),
        };
        assert_eq!(encode(case), Ok(format!("{{{}:{arguments}}}", case["function"])), "{case}");
    }
    for case in cases["invalid"].as_array().unwrap() {
        let message = encode(case).expect_err(&case.to_string());
        for word in case["mentions"].as_array().unwrap() {
            assert!(message.contains(word.as_str().unwrap()), "{case}: {message}");
        }
    }
}

#[test]
fn the_model_has_the_functions_hooks_event_and_comments() {
    let seats = Interface::parse(SEATS).unwrap();
    assert_eq!((seats.package.as_str(), seats.docs.as_str()), ("example:seats", "Sells numbered seats."));
    let (kind, hold) = seats.function("hold").unwrap();
    assert_eq!((kind, &hold.answer, hold.is_fallible), (FunctionKind::Command, &None, true));
    assert_eq!(
        hold.to_string(),
        "hold: func(seat: u32, customer: string, seconds: u32) -> result<_, failure>"
    );
    assert_eq!(seats.function("bookings").unwrap().0, FunctionKind::Query);
    assert_eq!(
        seats.function("init").unwrap_err(),
        "unknown function `init` (commands: hold, buy; queries: bookings)"
    );
    assert_eq!(seats.to_wit(), SEATS);
    assert_eq!(Interface::parse(&format!("\u{feff}{}", SEATS.replace('\n', "\r\n"))), Ok(seats));
}

#[test]
fn only_the_reserved_aliases_of_string_are_everyday_types() {
    let types = "interface types { type statehouse-date = string; type day = statehouse-date; \
        type uuid = string; type statehouse-decimal = u8; }";
    let queries = "interface queries { use types.{day, uuid, statehouse-decimal}; \
        statehouse-date: func(a: list<day>, b: uuid, c: statehouse-decimal); }";
    let interface = parse(&format!("{types} {queries}")).unwrap();
    assert_eq!(interface.queries[0].to_string(), "statehouse-date: func(a: list<date>, b: string, c: u8)");
    assert_survives_printing(&interface);
    let clash = parse(&format!("{types} {queries} interface hooks {{ record statehouse-date {{}} }}"));
    assert_eq!(clash.unwrap_err(), "two types are called `statehouse-date`: rename one");
}

#[test]
fn interfaces_survive_printing() {
    assert_survives_printing(&Interface::parse(ECHO).unwrap());
    assert_survives_printing(&Interface::parse("package %use:%world@1.2.3-rc.1;").unwrap());
    for body in [
        "interface types { record a {} enum a-type { x } } \
         interface queries { use types.{a as b, a-type}; a: func(x: a-type) -> b; }",
        "interface events { enum event { x } } interface queries { record r { x: u8 } }",
        "interface events { enum event { x } } interface queries { use events.{event}; f: func() -> event; }",
        "interface events { enum event { x } record r { e: list<event> } }",
        "interface commands { type byte = u8; type r = result<list<byte>>; f: func() -> r; }",
        "interface hooks { /**/ /* a /* b */ */ /** c\n   * d\n*/ upgrade: func() -> result<_, string>; }",
        "interface hooks {\n///\n///\t/a\r b\u{2028}\u{feff} \n///\n///    c\n init: func(); }",
    ] {
        assert_survives_printing(&parse(body).unwrap());
    }
}

#[test]
fn an_interface_without_a_json_form_is_refused_by_name() {
    for (body, expected) in [
        ("interface types { resource file; }", "line 2: `resource`: resources cannot"),
        ("interface commands {\nf: func(x: stream<u8>); }", "line 3: the parameter `x` of `f`: a `stream`"),
        ("interface commands { f: func() -> future; }", "the result of `f`: a `future`"),
        ("interface commands { f: func() -> error-context; }", "`error-context`"),
        ("interface commands { f: async func(); }", "`f` is `async`"),
        ("interface types { type o = option<u8>; record r { x: option<o> } }", "`r.x`: `option<option<T>>`"),
        ("interface types { variant v { x(list<u8, 4>) } }", "`v.x`: lists of a fixed length"),
        ("interface types { record r { x: map<bool, u8> } }", "an integer type, not `bool`"),
        ("interface types { record r { x: map<f32, u8> } }", "the keys of a map must be"),
        ("interface types { record r { x: tuple<> } }", "a tuple has 0 elements"),
        ("interface types { record r { x: u8, X: u8 } }", "`r` has two fields called `X`"),
        ("interface types { enum e { x, x } }", "`e` has two cases called `x`"),
        ("interface types { flags f {} }", "`f` has 0 flags"),
        ("interface types { record r { x: list<r> } }", "no recursive types"),
        ("interface types { record r { from: u8 } }", "write `%` before a keyword"),
        ("interface types { f: func(); }", "move the function `f` from `types`"),
        ("interface commands { f: func(); } interface queries { f: func(); }", "`f` is both a command and"),
        (
            "interface commands { enum e { x } } interface queries { enum e { x } }",
            "two types are called `e`",
        ),
        ("interface command { f: func(); }", "unknown interface `command`: use types, commands,"),
        ("interface hooks { start: func(); }", "unknown hook `start`"),
        ("interface hooks { init: func() -> u8; }", "the hook `init` cannot answer"),
        ("interface events { record event { x: u8 } }", "a variant or enum called `event`"),
        ("interface events { enum e { x } type event = e; }", "a variant or enum called `event`"),
        ("interface types { use c:d/e.{f}; }", "copy the types of `c:d`"),
        ("package c:d { interface e {} }", "copy the types of `c:d`"),
        ("world w {}", "the world `w`"),
        ("@since(version = 1.0.0) interface types {}", "attributes"),
        ("/* ", "this comment has no end"),
    ] {
        let message = parse(body).expect_err(body);
        assert!(message.contains(expected), "{body}: {message}");
    }
    assert!(Interface::parse("").unwrap_err().contains("`package local:machine;`"));
}

#[test]
fn limits_stop_interfaces_that_would_take_long_or_overflow_the_stack() {
    let repeat = |count: usize, item: &dyn Fn(usize) -> String| (1..=count).map(item).collect::<String>();
    let chain = |count, item: &dyn Fn(usize) -> String| {
        parse(&format!(
            "interface commands {{ type t0 = u8; {} f: func(x: t{count}); }}",
            repeat(count, item)
        ))
    };
    let commands = |body: String| parse(&format!("interface commands {{ {body} }}"));
    let nested = |n: usize| format!("record t{n} {{ x: t{} }}", n - 1);
    assert_survives_printing(&chain(31, &nested).unwrap());
    let aliased = chain(10_000, &|n| format!("type t{n} = t{};", n - 1)).unwrap();
    assert_eq!(aliased.commands[0].parameters[0].ty, Type::U8);
    for (parsed, expected) in [
        (chain(32, &nested), "more than 32 levels"),
        (chain(9_000, &|n| format!("type t{n} = list<t{}>;", n - 1)), "more than 32 levels"),
        (chain(30, &|n| format!("record t{n} {{ x: t{0}, y: t{0} }}", n - 1)), "more than 1000000 parts"),
        (chain(30, &|n| format!("type t{n} = tuple<t{0}, t{0}>;", n - 1)), "aliases are replaced"),
        (commands(format!("f: func(x: {});", "list<".repeat(50_000))), "line 2"),
        (commands(format!("f: func({});", repeat(25_000, &|n| format!("p{n}:u8,")))), "1000 parameters"),
        (commands(repeat(1_001, &|n| format!("x{n}: func();"))), "1001 functions, the limit is 1000"),
        (commands(repeat(1_001, &|n| format!("enum e{n} {{ x }}"))), "more than 1000 types"),
        (commands(format!("flags f {{ {} }}", repeat(33, &|n| format!("x{n},")))), "33 flags"),
        (commands(format!("{}: func();", "x".repeat(101))), "101 bytes, the limit is 100"),
        (commands(format!("f: func(x: {});", "x".repeat(100_000))), "xxx..."),
        (commands(format!("{} f: func();", "//x\n".repeat(60_000))), "once it is formatted"),
        (commands(" ".repeat(TEXT_BYTES_MAX)), "the limit is 262144"),
    ] {
        let message = parsed.expect_err(expected);
        assert!(message.contains(expected) && message.len() < 600, "{expected}: {message}");
    }
}

#[test]
fn messages_name_the_path_the_type_and_the_value() {
    let function = command("items: list<map<string, tuple<u8, shape>>>, note: option<string>");
    for (json, expected) in [
        (
            r#"{"items":[{},{"a":[256,"point"]}]}"#,
            r#"items[1]["a"][0]: expected u8 (an integer from 0 to 255), found 256"#,
        ),
        (r#"{"items":[],"note":[1, "]"]}"#, r#"note: expected string, found [1, "]"]"#),
        (r#"{"items":[],"items":[]}"#, "duplicate argument `items`"),
        (r#"{"item\u001b":[]}"#, r"unknown argument `item\u{1b}` (arguments: items, note)"),
        ("", "missing argument `items` of type list<map<string, tuple<u8, shape>>>"),
        ("[]", "expected an object of arguments (items, note), found []"),
        (r#"{"items":[],}"#, "invalid JSON: expected a name in double quotes, found `}`"),
        (r#"{"items":[]"#, "invalid JSON: expected `,` or `}`, found the end of the text"),
        (r#"{"items":[]} x"#, "invalid JSON: expected the end of the text, found x"),
        ("{\0}\0", "the arguments must be JSON in UTF-8, but are binary or in another encoding"),
        (
            &format!("{{\"items\":{}", "[".repeat(1 << 20)),
            "the JSON is nested more than 64 levels deep, the limit",
        ),
    ] {
        assert_eq!(function.encode_arguments(json.as_bytes()).unwrap_err(), expected);
    }
}

#[test]
fn floats_are_rounded_once_and_ties_of_digits_go_to_even() {
    for (ty, input, output) in [
        ("f64", "2.98023223876953125e-8", "2.9802322387695312e-8"),
        ("f32", "1.00000005960464477539062500001", "1.0000001"),
        ("f64", "-1e-400", "-0.0"),
        ("f64", "-12.50e1", "-125"),
        ("f64", "0.0000012", "0.0000012"),
    ] {
        let call = command(&format!("x: {ty}")).encode_words([("x", input)]);
        assert_eq!(text(call), Ok(format!("{{\"f\":{{\"x\":{output}}}}}")));
    }
    for input in ["01", "1.", ".5", "+1", "1e", "inf", "0x10", "1_0", "-"] {
        assert!(command("x: f64").encode_words([("x", input)]).is_err(), "{input}");
    }
}

#[test]
fn words_are_bare_text_or_json_by_position_or_name() {
    let function = command("a: string, b: s64, c: option<shape>, d: option<list<u8>>");
    let encode = |words: &[&str]| text(function.encode_command_line(words));
    for (words, expected) in [
        (&["\"x\"", "-5"][..], r#"{"a":"\"x\"","b":"-5"}"#),
        (&["b=1", "null", "point"], r#"{"a":"null","b":"1","c":"point"}"#),
        (&["x =y", "1", r#"{"circle": 1.0}"#, "AA=="], r#"{"a":"x =y","b":"1","c":{"circle":1},"d":"AA=="}"#),
        (&["a=b=1", "1", "c=point", "AA=="], r#"{"a":"b=1","b":"1","c":"point","d":"AA=="}"#),
    ] {
        assert_eq!(encode(words), Ok(format!("{{\"f\":{expected}}}")));
    }
    for (words, expected) in [
        (&["x"][..], "missing argument `b` of type s64"),
        (&["x", "1,\"c\":\"point\""], "b: invalid JSON: expected the end of the text"),
        (
            &["x", "ten"],
            "b: expected s64 (an integer from -9223372036854775808 to 9223372036854775807), found ten",
        ),
        (&["a=x", "a=y"], "duplicate argument `a`"),
        (&["aa=x", "b=1"], "unknown argument `aa`"),
        (&["x", "1", "point", "", "more"], "too many arguments: `more` is left over"),
    ] {
        let message = encode(words).unwrap_err();
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
fn a_component_carries_one_interface() {
    let plain = b"\0asm\x0d\0\x01\0\0\x03\x01xy";
    let (seats, echo) = (Interface::parse(SEATS).unwrap(), Interface::parse(ECHO).unwrap());
    assert_eq!(section::read(plain), Ok(None));
    let mut typed = section::write(plain, &seats);
    assert_eq!(section::read(&typed), Ok(Some(seats)));
    assert_eq!(section::write(&typed, &echo), section::write(plain, &echo));
    for length in 0..typed.len() {
        assert_eq!(section::read(&typed[..length]), Ok(None));
    }
    section::append(&mut typed, section::NAME, ECHO.as_bytes());
    assert_eq!(section::read(&typed), Err("there is more than one".into()));
}

#[test]
fn a_name_in_the_spelling_of_another_language_is_no_value() {
    let function = command("account-id: string");
    let encode = |word: &str| text(function.encode_command_line(&[word]));
    for word in ["account_id=ann", "accountId=ann", "AccountID=ann", "--account-id=ann"] {
        assert!(encode(word).unwrap_err().contains("write `account-id`"), "{word}");
    }
    assert_eq!(encode("account-id=account_id=ann").unwrap(), r#"{"f":{"account-id":"account_id=ann"}}"#);
    assert!(encode("a=b").unwrap_err().contains("put NAME= before it"));
    assert!(["account-id=a=b", "AA==", "set a=1", "=1"].into_iter().all(|word| encode(word).is_ok()));
}

#[test]
fn a_fingerprint_outlasts_compatible_changes_and_differs_between_calls() {
    let old = "flags rights { write, read } enum speed { slow } record item { name: string, rights: rights }
        f: func(tags: list<string>, items: list<item>, speed: speed, count: u64);";
    let new = "flags access { read, run, write } variant speed { by(u8), slow }
        record item { rights: access, note: option<string>, name: string }
        g: func(); h: func();
        f: func(count: option<u64>, gift: option<bool>, speed: speed,
            items: list<item>, tags: list<string>);";
    let [old, new] = [old, new].map(|body| parse(&format!("interface commands {{ {body} }}")).unwrap());
    assert_eq!(breaking_changes(&old, Some(&new)), [""; 0]);
    let fingerprint = |interface: &Interface, name: &str, arguments: &str| {
        let call = interface.function(name).unwrap().1.encode_arguments(arguments.as_bytes()).unwrap();
        interface.fingerprint(&call).unwrap()
    };
    let sorted =
        r#"{"count":7,"items":[{"name":"a","rights":["read","write"]}],"speed":"slow","tags":["y","x"]}"#;
    let stored = blake3::hash(format!(r#"{{"f":{sorted}}}"#).as_bytes());
    assert_eq!([fingerprint(&old, "f", sorted), fingerprint(&new, "f", sorted)], [stored; 2]);
    for (part, other) in [(r#""y","x""#, r#""x","y""#), ("7", "8"), ("read", "run")] {
        assert_ne!(fingerprint(&new, "f", &sorted.replace(part, other)), stored);
    }
    assert_ne!(fingerprint(&new, "g", ""), fingerprint(&new, "h", ""));
    for raw in ["", r#""g":{}}"#, r#"{"g":}}"#, r#"{"g":{}} x"#, r#"{"g":{},"h":{}}"#, r#"{"g":{"a":1}}"#] {
        assert_eq!(new.fingerprint(raw.as_bytes()), None, "{raw}");
    }
}
