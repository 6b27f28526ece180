//! Repairs requests with an invalid `:authority`, which some clients of etcd send.
//!
//! gRPC for C++ and Python sends the whole list of addresses that a channel was given, such as
//! `10.0.0.1:2379,10.0.0.2:2379`. etcd's Go client 3.5.0, which is part of Kubernetes 1.22, sends
//! `#initially=[http://10.0.0.1:2379]`. gRPC servers ignore the authority, but the HTTP/2 library (h2) resets
//! such streams before a service sees them, and has no setting for that.
//!
//! This module therefore reads the header blocks of requests before the library does, and overwrites an
//! authority that the library would reject with a valid one. The new one has the same size, encoded and
//! decoded: frames keep their lengths, and the header table that both sides maintain (HPACK, RFC 7541) keeps
//! its entries where the client expects them. Everything else passes unchanged.
//!
//! Two cases are not repaired, as no client is known to send them: an empty authority, and one whose name
//! refers to the dynamic table.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tonic::codegen::http::uri::Authority;

/// First bytes of an HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Size of a frame's header: length, type, flags and stream.
const HEAD_BYTES: usize = 9;
/// Type of the frame that begins a request.
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The longest frame that the server allows: HTTP/2's default.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Bytes read at a time while a frame is incomplete.
const READ_BYTES: usize = 4 << 10;

/// Index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The header's name, for clients that send it as a literal.
const AUTHORITY: &[u8] = b":authority";

/// Reads from a client's connection, and corrects the authorities of its requests.
#[derive(Default)]
pub struct Requests {
    frames: Frames,
    /// Bytes read but not yet passed on: first `ready` bytes that can be, then an incomplete frame.
    held: Vec<u8>,
    ready: usize,
}

impl Requests {
    /// Like `poll_read` of `stream`, with corrected authorities.
    pub fn poll_read(
        &mut self,
        mut stream: Pin<&mut impl AsyncRead>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.ready > 0 {
                let passed = self.ready.min(into.remaining());
                into.put_slice(&self.held[..passed]);
                self.held.drain(..passed);
                self.ready -= passed;
                return Poll::Ready(Ok(()));
            }
            if self.held.is_empty() {
                let before = into.filled().len();
                ready!(stream.as_mut().poll_read(context, into))?;
                let read = into.filled().len() - before;
                let passed = self.frames.pass(&mut into.filled_mut()[before..]);
                self.held.extend_from_slice(&into.filled()[before + passed..]);
                into.set_filled(before + passed);
                if passed > 0 || read == 0 {
                    return Poll::Ready(Ok(()));
                }
            } else {
                let mut more = [0; READ_BYTES];
                let mut more = ReadBuf::new(&mut more);
                ready!(stream.as_mut().poll_read(context, &mut more))?;
                self.held.extend_from_slice(more.filled());
                self.ready = match more.filled() {
                    // The client closed the connection within a frame: the library must see the partial
                    // frame.
                    [] => self.held.len(),
                    _ => self.frames.pass(&mut self.held),
                };
            }
        }
    }
}

/// Position of a connection in its sequence of frames.
#[derive(Clone, Copy)]
enum Frames {
    /// Within the preface, of which this many bytes have arrived.
    Preface(usize),
    /// Within a frame that needs no more inspection, with this many bytes left.
    Within(usize),
    /// The client speaks another protocol.
    None,
}

impl Default for Frames {
    fn default() -> Frames {
        Frames::Preface(0)
    }
}

impl Frames {
    /// Corrects the requests in `bytes`. Returns how many bytes can be passed on; the rest is an incomplete
    /// frame, which the caller passes again together with the bytes that follow.
    fn pass(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            match self {
                Frames::None => return bytes.len(),
                Frames::Preface(known) if PREFACE[*known] != bytes[at] => *self = Frames::None,
                Frames::Preface(known) => {
                    (*known, at) = (*known + 1, at + 1);
                    if *known == PREFACE.len() {
                        *self = Frames::Within(0);
                    }
                }
                Frames::Within(0) => {
                    let Some([a, b, c, kind, flags, ..]) = bytes.get(at..at + HEAD_BYTES) else { return at };
                    let (length, kind, flags) = (u32::from_be_bytes([0, *a, *b, *c]) as usize, *kind, *flags);
                    if kind == HEADERS && length <= FRAME_BYTES_MAX {
                        let payload = at + HEAD_BYTES..at + HEAD_BYTES + length;
                        let Some(payload) = bytes.get_mut(payload) else { return at };
                        correct(payload, flags);
                    }
                    *self = Frames::Within(HEAD_BYTES + length);
                }
                Frames::Within(left) => {
                    let skipped = (*left).min(bytes.len() - at);
                    (*left, at) = (*left - skipped, at + skipped);
                }
            }
        }
        at
    }
}

/// Replaces the authority in a HEADERS frame if the library would reject it.
fn correct(payload: &mut [u8], flags: u8) {
    let mut begin = 0;
    let mut end = payload.len();
    if flags & PADDED != 0 {
        end = end.saturating_sub(usize::from(payload.first().copied().unwrap_or(0)));
        begin += 1;
    }
    if flags & PRIORITY != 0 {
        begin += 5;
    }
    let Some(block) = payload.get_mut(begin..end) else { return };
    let Some(HeaderString { bytes, is_huffman }) = Fields { block, at: 0 }.authority() else { return };
    let value = &mut block[bytes];
    let text = if is_huffman { huffman::decode(value) } else { Some(value.to_vec()) };
    let Some(text) = text.filter(|text| Authority::try_from(&text[..]).is_err()) else { return };
    if !is_huffman {
        value.fill(b'x');
    } else if let Some(replacement) = huffman::any(text.len(), value.len()) {
        value.copy_from_slice(&replacement);
    }
}

/// Reads the fields of a header block.
struct Fields<'b> {
    block: &'b [u8],
    at: usize,
}

/// Position of a string in a header block.
struct HeaderString {
    bytes: Range<usize>,
    is_huffman: bool,
}

impl Fields<'_> {
    /// Returns the value of `:authority` if the block has it as a literal. A malformed block gives `None`:
    /// the library reports it.
    fn authority(&mut self) -> Option<HeaderString> {
        loop {
            let first = *self.block.get(self.at)?;
            let name = match first {
                // An indexed field. The next case is a change of the table's size.
                0x80.. => {
                    self.number(7)?;
                    continue;
                }
                0x20..0x40 => {
                    self.number(5)?;
                    continue;
                }
                0x40..0x80 => self.number(6)?,
                0..0x20 => self.number(4)?,
            };
            let is_authority = match name {
                0 => {
                    let HeaderString { bytes, is_huffman } = self.text()?;
                    let name = &self.block[bytes];
                    if is_huffman { huffman::decode(name)? == AUTHORITY } else { name == AUTHORITY }
                }
                index => index == AUTHORITY_INDEX,
            };
            let value = self.text()?;
            if is_authority {
                return Some(value);
            }
        }
    }

    /// Reads an integer that begins in the last `bits` bits of a byte (RFC 7541, 5.1).
    fn number(&mut self, bits: u32) -> Option<usize> {
        let mask = (1 << bits) - 1;
        let mut number = usize::from(self.byte()?) & mask;
        if number < mask {
            return Some(number);
        }
        for shift in [0, 7, 14] {
            let byte = usize::from(self.byte()?);
            number += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        // Larger than any frame.
        None
    }

    fn text(&mut self) -> Option<HeaderString> {
        let is_huffman = *self.block.get(self.at)? >= 0x80;
        let length = self.number(7)?;
        let bytes = self.at..self.at + length;
        self.at = bytes.end;
        (self.at <= self.block.len()).then_some(HeaderString { bytes, is_huffman })
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = self.block.get(self.at).copied();
        self.at += 1;
        byte
    }
}

/// HPACK's Huffman code (RFC 7541, appendix B), which most clients use, for printable characters.
mod huffman {
    /// For each length in bits: the code of the first character, and the characters. Their codes are
    /// consecutive.
    const CODES: [(u32, u32, &[u8]); 11] = [
        (5, 0x0, b"012aceiost"),
        (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
        (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
        (8, 0xf8, b"&*,;XZ"),
        (10, 0x3f8, b"!\"()?"),
        (11, 0x7fa, b"'+|"),
        (12, 0xffa, b"#>"),
        (13, 0x1ff8, b"\0$@[]~"),
        (14, 0x3ffc, b"^}"),
        (15, 0x7ffc, b"<`{"),
        (19, 0x7fff0, b"\\"),
    ];

    fn character(bits: u32, code: u32) -> Option<u8> {
        let (_, first, characters) = CODES.iter().find(|(length, ..)| *length == bits)?;
        characters.get(usize::try_from(code.checked_sub(*first)?).ok()?).copied()
    }

    /// Decodes a text. `None` if it has other than printable characters.
    pub fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
        let (mut text, mut code, mut bits) = (Vec::new(), 0, 0);
        for bit in encoded.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
            (code, bits) = (code << 1 | u32::from(bit), bits + 1);
            if let Some(character) = character(bits, code) {
                text.push(character);
                (code, bits) = (0, 0);
            } else if bits > 19 {
                return None;
            }
        }
        // The last byte is padded with the beginning of a code of ones.
        (bits < 8 && code == (1 << bits) - 1).then_some(text)
    }

    /// Returns the code of a text that has `characters` letters and takes `bytes` bytes when encoded, if
    /// there is one.
    pub fn any(characters: usize, bytes: usize) -> Option<Vec<u8>> {
        // Letters with codes of 5 to 8 bits.
        const LETTERS: [(u32, u32); 4] = [(5, 0x3), (6, 0x23), (7, 0x74), (8, 0xfc)];
        let bits = (8 * bytes).clamp(5 * characters, 8 * characters);
        if bits.div_ceil(8) != bytes {
            return None;
        }
        let (mut more, mut encoded, mut pending, mut filled) = (bits - 5 * characters, Vec::new(), 0u32, 0);
        for _ in 0..characters {
            let (length, code) = LETTERS[more.min(3)];
            more -= more.min(3);
            (pending, filled) = (pending << length | code, filled + length);
            while filled >= 8 {
                filled -= 8;
                encoded.push((pending >> filled) as u8);
            }
        }
        if filled > 0 {
            let rest = 8 - filled;
            encoded.push((pending << rest | ((1 << rest) - 1)) as u8);
        }
        Some(encoded)
    }

    #[cfg(test)]
    pub fn encode(text: &[u8]) -> Vec<u8> {
        let mut bits = String::new();
        for character in text {
            let find = |(length, first, characters): &(u32, u32, &[u8])| {
                let at = characters.iter().position(|known| known == character)?;
                Some(format!("{:0width$b}", first + at as u32, width = *length as usize))
            };
            bits += &CODES.iter().find_map(find).expect("a printable character");
        }
        while !bits.len().is_multiple_of(8) {
            bits.push('1');
        }
        let bytes = bits.as_bytes().chunks(8).map(|byte| std::str::from_utf8(byte).expect("digits"));
        bytes.map(|byte| u8::from_str_radix(byte, 2).expect("binary digits")).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;
    use crate::api::transport::write_coalescing::CoalescingStream;

    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

    /// Authorities that real clients were seen to send.
    const AUTHORITIES: [&str; 6] = [
        "10.0.0.1:2379,10.0.0.2:2379",
        "etcd-0.etcd:2379,etcd-1.etcd:2379,etcd-2.etcd:2379",
        "#initially=[http://127.0.0.1:2379]",
        "#initially=[https://a.example.com:2379;https://b.example.com:2379]",
        "%2Frun%2Fetcd.sock",
        "/run/etcd.sock",
    ];

    /// A literal field that enters the table, with the index of its name or the name itself.
    fn field(name: Result<u8, &str>, value: &[u8], is_huffman: bool) -> Vec<u8> {
        let text = |text: &[u8]| {
            let (mark, text) = if is_huffman { (0x80, huffman::encode(text)) } else { (0, text.to_vec()) };
            assert!(text.len() < 127, "its length has one byte");
            [vec![mark | text.len() as u8], text].concat()
        };
        let name = match name {
            Ok(index) => vec![0x40 | index],
            Err(name) => [vec![0x40], text(name.as_bytes())].concat(),
        };
        [name, text(value)].concat()
    }

    /// A HEADERS frame that is a complete request.
    fn request(stream: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[HEADERS, 0x5 | flags, 0, 0, 0, stream], payload].concat()
    }

    /// `:method GET`, `:scheme http` and `:path /`.
    const GET: [u8; 3] = [0x82, 0x86, 0x84];

    /// Sends `connection`, which has `count` requests, to an h2 server in pieces. Returns the authority and
    /// the header `x` of each request.
    async fn served(connection: Vec<u8>, piece: usize, count: usize) -> Vec<(String, Option<String>)> {
        let (mut client, server) = duplex(1 << 20);
        let mut corrected = CoalescingStream::new(server);
        let (mut near, far) = duplex(1 << 20);
        tokio::spawn(async move {
            for piece in connection.chunks(piece) {
                client.write_all(piece).await.expect("there is room");
                tokio::task::yield_now().await;
            }
        });
        let mut bytes = Vec::new();
        corrected.read_to_end(&mut bytes).await.expect("it reads");
        near.write_all(&bytes).await.expect("there is room");
        let mut server = h2::server::handshake(far).await.expect("HTTP/2");
        let mut requests = Vec::new();
        for _ in 0..count {
            // A request that the library resets never comes.
            let accepted = tokio::time::timeout(TIMEOUT, server.accept()).await.expect("a request in time");
            let (request, _) = accepted.expect("the connection is open").expect("no error");
            let authority = request.uri().authority().map(ToString::to_string).unwrap_or_default();
            let x = request.headers().get("x").map(|value| value.to_str().expect("text").to_owned());
            requests.push((authority, x));
        }
        requests
    }

    fn connection(frames: &[Vec<u8>]) -> Vec<u8> {
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        [PREFACE, &settings, &frames.concat()].concat()
    }

    #[tokio::test]
    async fn requests_for_several_hosts_arrive_and_the_table_of_headers_stays_in_step() {
        for (number, authority) in AUTHORITIES.iter().enumerate() {
            for (name, is_huffman) in [(Ok(1), true), (Ok(1), false), (Err(":authority"), number % 2 == 0)] {
                let first = [&GET[..], &field(name, authority.as_bytes(), is_huffman)].concat();
                let x = field(Err("x"), b"one", true);
                // The second request takes both fields from the table: the newest is at 62.
                let second = [&GET[..], &[0x80 | 63, 0x80 | 62]].concat();
                let frames = [request(1, 0, &[first, x].concat()), request(3, 0, &second)];
                for piece in [1, 7, 1 << 20] {
                    let served = served(connection(&frames), piece, 2).await;
                    let [first, second] = &served[..] else { panic!("{authority}: two, not {served:?}") };
                    assert_eq!(first, second, "{authority}");
                    assert_eq!(first.0.len(), authority.len(), "the table would differ from the client's");
                    assert_eq!(first.1.as_deref(), Some("one"));
                }
            }
        }
    }

    #[tokio::test]
    async fn good_authorities_and_everything_else_pass_unchanged() {
        let all: Vec<u8> = (b' '..b'\x7f').collect();
        let text = String::from_utf8(all.clone()).expect("ASCII");
        for authority in ["127.0.0.1:2379", "[::1]:2379", "a.example.com", "EXAMPLE.com:1"] {
            for is_huffman in [true, false] {
                let fields = [&GET[..], &field(Ok(1), authority.as_bytes(), is_huffman)].concat();
                // With padding and a priority, as old clients send them.
                let padded = [&[2, 0, 0, 0, 0, 9][..], &fields, &field(Err("x"), &all, is_huffman), &[0; 2]];
                let frames = [request(1, PADDED | PRIORITY, &padded.concat())];
                let served = served(connection(&frames), 5, 1).await;
                assert_eq!(served, [(authority.to_owned(), Some(text.clone()))]);
            }
        }
    }

    #[tokio::test]
    async fn other_protocols_and_broken_frames_pass_as_they_are() {
        let half = [PREFACE, b"\0\x10\0\x01\0\0\0\0\x01half a frame"].concat();
        let broken =
            connection(&[request(1, PADDED, &[255]), request(3, 0, &[0x41, 0xff, 0xff, 0xff, 0xff])]);
        for bytes in
            [b"POST /v3/kv/put HTTP/1.1\r\n\r\n{}".to_vec(), b"PRI * HTTP/2.1".to_vec(), half, broken]
        {
            let mut read = Vec::new();
            let mut requests = Requests::default();
            let mut source = &bytes[..];
            loop {
                let mut part = [0; 10];
                let mut part = ReadBuf::new(&mut part);
                let context = &mut Context::from_waker(std::task::Waker::noop());
                assert!(requests.poll_read(Pin::new(&mut source), context, &mut part).is_ready());
                if part.filled().is_empty() {
                    break;
                }
                read.extend_from_slice(part.filled());
            }
            assert_eq!(read, bytes);
        }
    }

    #[test]
    fn texts_are_encoded_as_in_the_standard() {
        let encoded = hex::decode("f1e3c2e5f23a6ba0ab90f4ff").expect("digits");
        assert_eq!(huffman::decode(&encoded).as_deref(), Some(&b"www.example.com"[..]));
        assert_eq!(huffman::encode(b"www.example.com"), encoded);
        for characters in 1..40 {
            for bytes in usize::div_ceil(5 * characters, 8)..=characters {
                let any = huffman::any(characters, bytes).expect("there is such a text");
                assert_eq!(any.len(), bytes);
                assert_eq!(huffman::decode(&any).expect("it reads").len(), characters);
            }
        }
        assert_eq!(huffman::any(3, 9), None);
    }
}
