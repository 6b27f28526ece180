//! Large answers over HTTP: gzip for responses and streams, and the patches of live queries.

use std::io::{Read, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use statehouse_internal_client::messages::patch;

use super::live::{ACCEPT, subscribe};
use super::sockets::Socket;
use super::wire::Connection;
use super::{BANK, get, post};
use crate::harness::process::{Node, assert_has, component};
use crate::harness::random::Random;
use crate::live::patches::RowList;

const GZIP: &str = "accept-encoding: br, gzip";
const ENCODINGS: &str = "statehouse-encodings: patch, later, gzip";

fn with_note(text: &str) -> Node {
    let node = Node::temporary(&[]).with_machine("bank", &component("visitors"));
    note(&node, text);
    node
}

fn note(node: &Node, text: &str) {
    post(node, "note", &[], &json!({ "text": text }).to_string()).ok();
}

fn calls() -> Value {
    json!({ "calls": [{ "id": "1", "function": "my-note" }] })
}

fn gunzip(bytes: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(bytes).read_to_end(&mut plain).unwrap();
    plain
}

#[test]
fn only_large_responses_are_compressed_and_only_on_request() {
    let text = RowList::new(1_000, 80).text();
    let node = with_note(&text);
    let (plain, compressed) = (get(&node, "my-note", &[]), get(&node, "my-note", &[GZIP]));
    assert!(plain.json() == text && gunzip(&compressed.body) == plain.body);
    assert!(compressed.body.len() < plain.body.len() / 5);
    assert_eq!(compressed.headers["content-encoding"], "gzip");
    assert_eq!(compressed.headers["statehouse-revision"], plain.headers["statehouse-revision"]);
    assert!(get(&node, "my-note", &["accept-encoding: gzip;q=0"]).json() == text);

    let mut batch = Connection::open(&node.http);
    batch.send(&format!("POST {BANK}/-/batch"), &[GZIP], "{\"path\":\"my-note\",\"length\":0}\n").ok();
    let answers = Vec::from_iter(std::iter::from_fn(|| batch.chunk()).flatten());
    assert!(String::from_utf8(answers).unwrap().contains(&text));

    note(&node, "small");
    assert_eq!(get(&node, "my-note", &[GZIP]).json(), "small");
    let mut stream = subscribe(&node, "bank", &[GZIP], &calls());
    assert_eq!(stream.event()["answers"][0]["body"], "small");
    note(&node, &text);
    assert!(stream.event()["answers"][0]["body"] == text);
}

#[test]
fn a_stream_with_a_large_answer_is_one_gzip_file_whose_messages_arrive_at_once() {
    let text = RowList::new(1_000, 80).text();
    for (request, body) in
        [(format!("GET {BANK}/my-note"), String::new()), (format!("POST {BANK}/-/live"), calls().to_string())]
    {
        let node = with_note(&text);
        let mut stream = Connection::open(&node.http);
        assert_eq!(stream.send(&request, &[ACCEPT, GZIP], body).headers["content-encoding"], "gzip");
        let (mut decoder, mut received) = (flate2::write::GzDecoder::new(Vec::new()), Vec::new());
        for text in [text.clone(), "small".into(), format!("again {text}")] {
            note(&node, &text);
            let has_arrived = (0..30).any(|_| {
                let chunk = stream.chunk().unwrap();
                decoder.write_all(&chunk).unwrap();
                decoder.flush().unwrap();
                received.extend(chunk);
                let message = String::from_utf8(std::mem::take(decoder.get_mut())).unwrap();
                message.contains(&text) && message.ends_with("\n\n")
            });
            assert!(has_arrived && received.len() < 30_000, "{request}");
        }
        node.run(["machine", "delete", "bank", "--yes"]).ok();
        received.extend(std::iter::from_fn(|| stream.chunk()).flatten());
        assert_has(&String::from_utf8(gunzip(&received)).unwrap(), &["event: problem"]);
    }
}

#[test]
fn an_edited_row_takes_under_a_kilobyte_for_clients_that_ask() {
    let (mut random, mut list) = (Random::new(2), RowList::new(1_000, 80));
    let node = with_note(&list.text());
    let mut plain = subscribe(&node, "bank", &[], &calls());
    let mut patched = subscribe(&node, "bank", &[ENCODINGS, GZIP], &calls());
    let data = |answer: &Value| BASE64.decode(answer["data"].as_str().unwrap()).unwrap();
    let mut last = patched.event()["answers"][0].take();
    let mut bytes = gunzip(&data(&last));
    assert!(last["gzip"] == true && plain.event()["answers"][0]["body"] == list.text());
    let mut request = calls();
    request["encodings"] = "patch, gzip".into();
    assert!(Socket::open(&node, "-/live").ask(&request)["answers"][0] == last);
    for _ in 0..8 {
        list.edit(&mut random);
        note(&node, &list.text());
        let mut message = patched.event();
        assert!(message.to_string().len() < 1_000 && message["answers"][0]["base"] == last["hash"]);
        last = message["answers"][0].take();
        bytes = patch::apply(&bytes, &data(&last), usize::MAX).unwrap();
        assert!(bytes == get(&node, "my-note", &[]).body);
        assert!(plain.event()["answers"][0]["body"] == list.text());
    }
    // After a small answer, the client has no base.
    note(&node, "small");
    assert_eq!(patched.event()["answers"][0]["body"], "small");
    note(&node, &list.text());
    assert!(gunzip(&data(&patched.event()["answers"][0])) == bytes);
}
