//! Kills a command after a node has carried out one of its requests, before it has the response.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::Duration;

use crate::harness::process::{Node, Process, component, run_with};
use crate::harness::wait::Wait;

/// The type and the flag of the HTTP/2 frame that ends a gRPC response.
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;

/// Runs a command with a proxy for the node at `address`, and kills it at the end of the response with this
/// number, from 1. Returns false if the command ends before that.
pub fn interrupt(command: &mut Command, address: &str, response: i64) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    command.env("STATEHOUSE_ENDPOINTS", listener.local_addr().unwrap().to_string());
    let mut process = Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let left = Arc::new(AtomicI64::new(response));
    Wait::up_to(Duration::from_secs(600)).every_ms(5).until("the command ends or is held", || {
        if let Ok((client, _)) = listener.accept() {
            connect(client, TcpStream::connect(address).unwrap(), left.clone()).unwrap();
        }
        left.load(Ordering::SeqCst) <= 0 || process.0.try_wait().unwrap().is_some()
    });
    left.load(Ordering::SeqCst) <= 0
}

/// Joins a client to a node. The response that brings `left` to zero never ends.
pub fn connect(mut client: TcpStream, mut node: TcpStream, left: Arc<AtomicI64>) -> io::Result<()> {
    client.set_nonblocking(false)?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let (from, to) = (node.try_clone()?, client.try_clone()?);
    // Both threads end when the command does, often with an error.
    thread::spawn(move || pass_responses(from, to, &left).ok());
    thread::spawn(move || io::copy(&mut client, &mut node).and(node.shutdown(Shutdown::Both)).ok());
    Ok(())
}

fn pass_responses(mut node: TcpStream, mut client: TcpStream, left: &AtomicI64) -> io::Result<()> {
    loop {
        let mut frame = vec![0; 9];
        node.read_exact(&mut frame)?;
        let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
        frame.resize(9 + length as usize, 0);
        node.read_exact(&mut frame[9..])?;
        if frame[3] == HEADERS && frame[4] & END_STREAM != 0 && left.fetch_sub(1, Ordering::SeqCst) <= 1 {
            return Ok(());
        }
        client.write_all(&frame)?;
    }
}

#[test]
fn apply_runs_once_whichever_response_is_lost() {
    let node = Node::temporary(&[]).with_machine("sum", &component("counter"));
    for response in 1..=3 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut command, address) = (node.command(["apply", "sum", "1"]), node.client.clone());
        command.env("STATEHOUSE_ENDPOINTS", listener.local_addr().unwrap().to_string());
        thread::spawn(move || {
            for (number, client) in listener.incoming().flatten().enumerate() {
                let left = Arc::new(AtomicI64::new(if number == 0 { response } else { i64::MAX }));
                connect(client.try_clone().unwrap(), TcpStream::connect(&address).unwrap(), left.clone())
                    .unwrap();
                if number == 0 {
                    // The other owner of the count ends with the lost response, or with the command.
                    while Arc::strong_count(&left) > 1 {
                        thread::sleep(Duration::from_millis(5));
                    }
                    client.shutdown(Shutdown::Both).ok();
                }
            }
        });
        assert_eq!(run_with(&mut command, b"").ok(), response.to_string());
    }
}
