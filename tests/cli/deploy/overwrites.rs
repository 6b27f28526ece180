//! A deployment changes a value while another one's request to replace that value is under way.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;

use super::{Checkout, Done, Node, assert_stopped, run, run_with};
use crate::harness::wait::SOON;

/// The length of the preface of HTTP/2, and the type of the frames with a request's body.
const PREFACE_BYTES: usize = 24;
const DATA: u8 = 0;

/// A proxy that holds the request whose body has the marker. Pings still pass.
#[derive(Default)]
struct RequestGate {
    marker: &'static [u8],
    reached: OnceLock<()>,
    opened: OnceLock<()>,
}

impl RequestGate {
    /// Ends with an error when the client does.
    fn pass(self: Arc<Self>, mut client: TcpStream, mut node: TcpStream) -> io::Result<()> {
        client.set_nonblocking(false)?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (mut from, mut to) = (node.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to).ok());
        let mut preface = [0; PREFACE_BYTES];
        client.read_exact(&mut preface)?;
        node.write_all(&preface)?;
        let node = Arc::new(Mutex::new(node));
        let (writer, (sender, bodies)) = (node.clone(), mpsc::channel::<Vec<u8>>());
        thread::spawn(move || {
            bodies.into_iter().try_for_each(|frame| {
                if frame.windows(self.marker.len()).any(|part| part == self.marker) {
                    self.reached.get_or_init(|| ());
                    self.opened.wait();
                }
                writer.lock().unwrap().write_all(&frame)
            })
        });
        loop {
            let mut frame = vec![0; 9];
            client.read_exact(&mut frame)?;
            let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
            frame.resize(9 + length as usize, 0);
            client.read_exact(&mut frame[9..])?;
            if frame[3] == DATA {
                sender.send(frame).map_err(io::Error::other)?;
            } else {
                node.lock().unwrap().write_all(&frame)?;
            }
        }
    }
}

/// Deploys with `--json`, and holds the request with the marker until `meanwhile` returns.
fn deploy_held<T>(
    node: &Node,
    checkout: &Checkout,
    marker: &'static [u8],
    meanwhile: impl FnOnce() -> T,
) -> (Done, T) {
    let gate = Arc::new(RequestGate { marker, ..RequestGate::default() });
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let mut command = checkout.command(node, "--json --without-users --timeout 5m");
    command.env("STATEHOUSE_ENDPOINTS", listener.local_addr().unwrap().to_string());
    let held = thread::spawn(move || run_with(&mut command, b""));
    SOON.until("the request is held", || {
        if let Ok((client, _)) = listener.accept() {
            let (gate, server) = (gate.clone(), TcpStream::connect(&node.client).unwrap());
            thread::spawn(move || gate.pass(client, server).ok());
        }
        gate.reached.get().is_some()
    });
    let result = meanwhile();
    gate.opened.set(()).unwrap();
    (held.join().unwrap(), result)
}

/// Whether a deployment, which must have succeeded, warns that it may have overwritten the subject.
fn warns_of(done: &Done, subject: &str) -> bool {
    done.ok();
    done.json()["warnings"].to_string().contains(&format!("another deployment's change of the {subject}"))
}

#[test]
fn a_step_that_overwrites_a_finished_deployment_warns() {
    let (node, slow, fast) = (Node::temporary(&[]), Checkout::new(), Checkout::new());
    slow.deploy(&node, "").ok();
    slow.edit("leases_max = 50", "leases_max = 60");
    fast.edit("leases_max = 50", "leases_max = 70");
    // The machine's name and the start of its settings, in a `ConfigureMachineRequest`.
    let (held, other) = deploy_held(&node, &slow, b"shop\x12\x02\x08", || fast.deploy(&node, ""));
    other.ok();
    assert!(warns_of(&held, "settings of shop"), "{held:?}");
    assert_eq!(fast.steps(&node, "--dry-run"), "change settings shop");
}

#[test]
fn one_of_two_deployments_reports_a_change_that_is_overwritten_at_once() {
    let (node, slow, fast) = (Node::temporary(&[]), Checkout::new(), Checkout::new());
    slow.deploy(&node, "").ok();
    slow.edit("audience = \"shop\"", "audience = \"slow-shop\"");
    fast.edit("audience = \"shop\"", "audience = \"fast-shop\"");
    let mut command = fast.command(&node, "--without-users");
    let (held, running) = deploy_held(&node, &slow, b"slow-shop", || {
        let running = thread::spawn(move || run_with(&mut command, b""));
        SOON.until("the last step writes the client", || fast.path("client").exists());
        running
    });
    let other = running.join().unwrap();
    assert!(run(&node, "issuer list --json").ok().contains("slow-shop"));
    // On a busy computer, the held step is slow enough to warn.
    if !warns_of(&held, "issuer login") {
        assert_stopped(other, &["another deployment", "issuer login"]);
    }
}
