//! Keeps messages in a temporary file without a name, which disappears with the process.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::marker::PhantomData;

use prost::Message;

pub struct MessageSpool<M> {
    file: BufWriter<File>,
    messages: u64,
    kind: PhantomData<M>,
}

impl<M: Message + Default> MessageSpool<M> {
    pub fn new() -> io::Result<Self> {
        let file = BufWriter::new(tempfile::tempfile().map_err(unwritten)?);
        Ok(MessageSpool { file, messages: 0, kind: PhantomData })
    }

    pub fn push(&mut self, message: &M) -> io::Result<()> {
        let bytes = message.encode_to_vec();
        self.messages += 1;
        self.file
            .write_all(&bytes.len().to_le_bytes())
            .and_then(|()| self.file.write_all(&bytes))
            .map_err(unwritten)
    }

    /// The messages, in their order.
    pub fn read(self) -> io::Result<impl Iterator<Item = io::Result<M>>> {
        let mut file = BufReader::new(self.file.into_inner().map_err(|why| unwritten(why.into_error()))?);
        file.rewind()?;
        Ok((0..self.messages).map(move |_| -> io::Result<M> {
            let mut length = [0; size_of::<usize>()];
            file.read_exact(&mut length)?;
            let mut bytes = vec![0; usize::from_le_bytes(length)];
            file.read_exact(&mut bytes)?;
            M::decode(&bytes[..]).map_err(io::Error::other)
        }))
    }
}

fn unwritten(why: io::Error) -> io::Error {
    let folder = std::env::temp_dir();
    io::Error::other(format!(
        "cannot write a temporary file in {}: {why}. TMPDIR chooses another folder",
        folder.display()
    ))
}
