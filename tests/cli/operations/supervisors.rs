//! What supervisors such as systemd expect of a node.

use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;

use super::*;

#[test]
fn a_node_announces_its_state_and_survives_a_hangup() {
    let root = directory();
    let socket = UnixDatagram::bind(root.path().join("notify")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let next = || {
        let mut message = [0; 64];
        let length = socket.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).trim().to_owned()
    };
    let mut command = serve(root.path(), "a", &["--bootstrap", "--no-machine"]);
    let node = Node::start(command.env("NOTIFY_SOCKET", root.path().join("notify")));
    assert_eq!(next(), "READY=1");
    node.signal(Signal::HUP);
    assert_eq!(node.page("/readyz").0, 200);
    node.stop();
    assert_eq!(next(), "STOPPING=1");
}

#[test]
fn sigterm_ends_a_node_that_waits_to_join() {
    let (root, silent) = (directory(), TcpListener::bind("127.0.0.1:0").unwrap());
    silent.set_nonblocking(true).unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let node = Background::start(serve(root.path(), "b", &["--join", &address]).stderr(Stdio::null()));
    let mut connection = None;
    WAIT.until("the node tries to join", || connection.insert(silent.accept()).is_ok());
    node.signal(Signal::TERM);
    node.succeeds();
}

#[test]
fn commands_have_manual_pages() {
    let root = directory();
    offline(&["man", &path(root.path(), "man1")]).ok();
    let page = std::fs::read_to_string(root.path().join("man1/statehouse-member-update.1")).unwrap();
    assert!(page.contains("peer address"), "{page}");
}
