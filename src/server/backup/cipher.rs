//! Encrypts the objects of a location, and reads the keys that operators give.
//!
//! The cipher is AES-256-GCM-SIV (RFC 8452) of `aws-lc-rs`, in the wire format of Google's Tink: the byte 1,
//! four bytes that identify the key, a random nonce of 12 bytes, the ciphertext, and its tag. The associated
//! data is the object's name, so no object can take the place of another.
//!
//! Must never put a key, or the command that prints one, into an error or the log.

use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::error::Error;
use crate::text;
use crate::time::{self, Clock};

const KEY_BYTES: usize = 32;
/// The first byte of an encrypted object.
const FORMAT: u8 = 1;
/// The most bytes of a key's file, or of its command's output.
const TEXT_BYTES_MAX: u64 = 1 << 10;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two looks at a command that has closed its output.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The source of a key for encrypted backups. A key has 32 random bytes, in hexadecimal or base64, as
/// `openssl rand -hex 32` prints them.
#[derive(Clone)]
pub enum BackupKey {
    /// A file with the key.
    File(PathBuf),
    /// A command for `sh` that prints the key within a minute, for example from a key service.
    Command(String),
}

impl BackupKey {
    /// Reads the key. Blocks.
    pub(super) fn load(&self) -> Result<Cipher, Error> {
        let (subject, bytes) = match self {
            BackupKey::File(path) => {
                (format!("the key file {}", path.display()), std::fs::File::open(path).and_then(read_text))
            }
            BackupKey::Command(command) => ("the output of the key command".into(), output_of(command)),
        };
        let bytes = bytes.map_err(|why| Error::Invalid(format!("cannot read {subject}: {why}")))?;

        let form = match text::decode(&bytes) {
            Ok(text) => {
                // `xxd -p` wraps its lines.
                let digits = String::from_iter(text.split_ascii_whitespace());
                if let Some(key) = decode_key(&digits) {
                    return Ok(Cipher::new(&key));
                }
                format!("it has {} bytes", text.trim_ascii().len())
            }
            Err(_) => "it is binary, instead of plain text".into(),
        };
        Err(Error::Invalid(format!(
            "{subject} is no key: {form}, and a key is {KEY_BYTES} random bytes as 64 hexadecimal digits or \
             in base64. Make one with `openssl rand -hex 32`"
        )))
    }
}

fn decode_key(digits: &str) -> Option<Vec<u8>> {
    // A hexadecimal key of another length may also be valid base64.
    let bytes = match digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        true => hex::decode(digits).ok(),
        false => {
            URL_SAFE_NO_PAD.decode(digits.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
        }
    };
    bytes.filter(|bytes| bytes.len() == KEY_BYTES)
}

fn read_text(source: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    source.take(TEXT_BYTES_MAX + 1).read_to_end(&mut text)?;
    match text.len() as u64 <= TEXT_BYTES_MAX {
        true => Ok(text),
        false => Err(io::Error::other(format!("it has more than {TEXT_BYTES_MAX} bytes: give only the key"))),
    }
}

fn output_of(command: &str) -> io::Result<Vec<u8>> {
    let mut child =
        Command::new("sh").args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let output = wait_for_output(&mut child);
    if output.is_err() {
        // Both fail only if the command has ended already.
        let _ = child.kill();
        let _ = child.wait();
    }
    output
}

fn wait_for_output(child: &mut Child) -> io::Result<Vec<u8>> {
    let clock = Clock::start();
    let late =
        || io::Error::other(format!("the command did not end within {COMMAND_TIMEOUT:?}: try it in a shell"));
    let stdout = child.stdout.take().expect("the output is piped");
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("key-command".into()).spawn(move || sender.send(read_text(stdout)))?;
    let text = receiver.recv_timeout(COMMAND_TIMEOUT).map_err(|_| late())??;
    while Duration::from_nanos(clock.elapsed_ns()) < COMMAND_TIMEOUT {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(text),
            Some(status) => return Err(io::Error::other(format!("the command has failed with {status}"))),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Err(late())
}

/// Encrypts and decrypts with one key.
pub(super) struct Cipher {
    key: RandomizedNonceKey,
    id: [u8; 4],
}

impl Cipher {
    /// `key` must have [`KEY_BYTES`] bytes.
    fn new(key: &[u8]) -> Cipher {
        let [a, b, c, d, ..] = blake3::derive_key("statehouse 0.6.0 id of a backup key", key);
        Cipher {
            key: RandomizedNonceKey::new(&AES_256_GCM_SIV, key).expect("it has 32 bytes"),
            id: [a, b, c, d],
        }
    }

    /// Eight hexadecimal digits that identify the key, and are no secret.
    pub fn id(&self) -> String {
        hex::encode(self.id)
    }

    pub fn encrypt(&self, name: &str, mut plain: Vec<u8>) -> io::Result<Vec<u8>> {
        let nonce =
            self.key.seal_in_place_append_tag(Aad::from(name), &mut plain).map_err(io::Error::other)?;
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        Ok([&[FORMAT][..], &self.id, nonce, &plain].concat())
    }

    /// `None` unless this key has encrypted exactly these bytes under this name.
    pub fn decrypt(&self, name: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let rest = encrypted.strip_prefix(&[FORMAT])?.strip_prefix(&self.id)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let mut plain = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let bytes = self.key.open_in_place(nonce, Aad::from(name), &mut plain).ok()?.len();
        plain.truncate(bytes);
        Some(plain)
    }
}

/// The random keys of one location, which never change: one for its objects, and one for the names of its
/// chunks.
pub(super) struct DataKey {
    pub cipher: Cipher,
    keys: [[u8; KEY_BYTES]; 2],
}

impl DataKey {
    pub fn random() -> DataKey {
        DataKey::new([time::secret(), time::secret()])
    }

    fn new(keys: [[u8; KEY_BYTES]; 2]) -> DataKey {
        DataKey { cipher: Cipher::new(&keys[0]), keys }
    }

    /// Encrypts it with an operator's key, for the object `name`.
    pub fn wrap(&self, name: &str, with: &Cipher) -> io::Result<Vec<u8>> {
        with.encrypt(name, self.keys.concat())
    }

    /// The reverse of [`wrap`](Self::wrap).
    pub fn from_wrapped(name: &str, wrapped: &[u8], with: &Cipher) -> Option<DataKey> {
        match with.decrypt(name, wrapped)?.as_chunks() {
            ([objects, names], []) => Some(DataKey::new([*objects, *names])),
            _ => None,
        }
    }

    /// The hash that names a chunk. Without a key in it, a name would confirm a guess of the content.
    pub fn hash(&self, chunk: &[u8]) -> blake3::Hash {
        blake3::keyed_hash(&self.keys[1], chunk)
    }
}
