//! Hooks with described schemes, and the reports about refused events. `tests/public` has the presets.

use aws_lc_rs::hmac;

use super::hooks::{HOOK, PUBLIC, calls, desk};
use super::{Node, SECRET, run};
use crate::harness::process::assert_has;
use crate::http::wire::send;
use crate::users::provider::now_seconds;

const DESCRIBED: &str = r#"[hooks.pay]
command = 'receive'
secret = { env = 'PAYMENTS_SECRET' }
id = '{header.X-Event}'
challenges = { when = { '{json.type}' = 'hello' }, body = '{json.word}' }
[hooks.pay.scheme]
algorithm = 'hmac-sha512'
signature = { header = 'X-Signed', prefix = 's=' }
time = { header = 'X-Signed', prefix = 't=' }
signed = '{time}|{body}'
"#;

/// Events with one body were taken for repetitions, and got 200 without running.
#[test]
fn a_described_scheme_separates_events_with_one_body_and_answers_a_challenge() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(DESCRIBED));
    checkout.deploy(&node, "").ok();
    assert_eq!(checkout.steps(&node, ""), "");
    let post = |event: &str, seconds: u64, signed: &str, body: &str| {
        let key = hmac::Key::new(hmac::HMAC_SHA512, SECRET.as_bytes());
        let signature = hex::encode(hmac::sign(&key, format!("{seconds}|{signed}").as_bytes()));
        let headers = format!("x-signed: t={seconds},s={signature}\r\nx-event: {event}");
        send(&node.public, "POST /v1/hooks/pay", &[&headers], body)
    };
    let (now, hello) = (now_seconds(), r#"{"type":"hello","word":"<b>"}"#);
    let challenge = post("c", now, hello, hello);
    assert!(challenge.ok() == "<b>" && challenge.headers["content-type"].starts_with("text/plain"));
    assert_eq!([post("c", now, "{}", hello).status, post("a", now - 900, "{}", "{}").status], [401, 401]);
    for event in ["created", "paid", "created", "updated"] {
        post(event, now, "{}", "{}").ok();
    }
    assert_eq!(calls(&node, "hook:pay"), ["created {}", "paid {}", "updated {}"]);

    checkout.edit("{time}|{body}", "{time}|{bdy}");
    checkout.deploy(&node, "").failed(2, &["hooks.pay", "unknown placeholder"]);
    desk(&HOOK.replace("standard", "hmac")).deploy(&node, "").failed(2, &["hooks.pay", "needs the `id`"]);
}

#[test]
fn a_hook_that_refuses_everything_is_reported_in_one_line() {
    let (node, checkout) = (Node::temporary(&PUBLIC), desk(HOOK));
    checkout.deploy(&node, "").ok();
    for number in 0..50 {
        let signed = format!(
            "webhook-id: stranger{number}\r\nwebhook-timestamp: {}\r\nwebhook-signature: v1,AA",
            now_seconds()
        );
        assert_eq!(send(&node.public, "POST /v1/hooks/pay", &[&signed], "{}").status, 401);
        assert_eq!(send(&node.public, &format!("POST /v1/hooks/stranger{number}"), &[], "").status, 404);
    }
    let (doctor, (_, metrics)) = (run(&node, "doctor"), node.page("/metrics"));
    assert_has(doctor.text(), &["the hook pay has refused all its recent requests (50 with"]);
    assert_has(&metrics, &["hook_refusing{hook=\"pay\"} 1", "hook_requests_total{hook=\"pay\""]);
    assert!(!doctor.text().contains("stranger1") && !metrics.contains("stranger1"));
    assert_eq!(node.stop().matches("a hook refuses its requests").count(), 1);
}

#[test]
fn a_scheme_under_which_anybody_could_forge_events_is_refused() {
    let node = Node::temporary(&[]);
    let rule = "signature = 'X-Signed', id = '{json.id}'";
    for (scheme, why) in [
        (
            format!("{{ {rule}, signed = '{{url}}', when = {{ '{{header.X-Hash}}' = '{{body_sha256}}' }} }}"),
            "change the body",
        ),
        (
            format!(
                "[{{ {rule}, signed = '{{body}}' }}, {{ {rule}, signed = '{{body}}', algorithm = 'ed25519' \
                 }}]"
            ),
            "public key",
        ),
        (
            "{ signature = 'X-Signed', signed = '{body}', id = '{json.a}{json.b}' }".into(),
            "between its parts",
        ),
        ("{ signature = 'X-Signed', signed = '{body}', id = '{time}' }".into(), "no `time`"),
        ("{ algorithm = 'token', signature = 'X-Token', id = '{header.X-Token}' }".into(), "enter the log"),
    ] {
        desk(&HOOK.replace("'standard'", &scheme)).deploy(&node, "").failed(2, &["hooks.pay", why]);
    }
}
