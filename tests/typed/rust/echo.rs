//! Passes examples through a generated client's types and through an echo machine. `run` appends the machine
//! and the examples.

use statehouse_codec::{Mode, Object, Type, decode, encode, encode_call};
use statehouse_guest::TestHost;
use statehouse_guest::typed::Key;

fn call(host: &mut TestHost, function: &str, input: &str) -> statehouse_guest::Answer {
    host.apply(format!(r#"{{"{function}":{{"value":{input}}}}}"#).as_bytes())
}

fn valid<T: Type>(host: &mut TestHost, function: &str, input: &str, output: &str) {
    let answer = call(host, function, input).map(|json| String::from_utf8_lossy(&json).into_owned());
    assert_eq!(answer.as_deref(), Ok(output), "the machine's {function} of {input}");
    let value: T = decode(input.as_bytes(), Mode::Lenient).expect("the client reads valid input");
    assert_eq!(encode(&value), output, "the client's {function} of {input}");
    let command = encode_call(function, |arguments: &mut Object| arguments.field("value", &value));
    assert_eq!(host.apply(&command).as_deref(), Ok(output.as_bytes()), "{}", command.escape_ascii());
}

fn invalid(host: &mut TestHost, function: &str, input: &str, mentions: &[&str]) {
    let Err(refusal) = call(host, function, input) else { panic!("{function} accepts {input}") };
    let is_mentioned = mentions.iter().all(|word| refusal.message.contains(word));
    assert!(refusal.code == 2 && is_mentioned, "{function} of {input}: {refusal}; expected {mentions:?}");
}

fn key<K: Type + Key>(input: &str, hex: &str) {
    let (key, mut bytes) = (decode::<K>(input.as_bytes(), Mode::Strict).expect("a valid key"), Vec::new());
    key.write_key(&mut bytes);
    assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), hex, "the key {input}");
    assert_eq!(K::read_key(&mut &bytes[..]).as_ref().map(encode), Some(encode(&key)));
}
