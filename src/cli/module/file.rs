//! Reads a module's file, unless it is too large.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Context;

use crate::client::Client;
use crate::config::Limits;

/// The highest value of the setting `limits.module_bytes_max`.
const UPLOAD_BYTES_MAX: u64 = 1 << 30;

/// Reads a module that is to run in this process, where the default limit applies.
pub fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    read_up_to(path, Limits::default().module_bytes_max)
}

/// Reads a module that is to be uploaded. Before it reads a file over the default limit, it asks the node.
pub async fn read_for_upload(client: &Client, path: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = std::fs::metadata(path).with_context(|| format!("cannot read {}", path.display()))?.len();
    if bytes > Limits::default().module_bytes_max {
        client.check_module_size(bytes).await?;
    }
    read_up_to(path, UPLOAD_BYTES_MAX)
}

fn read_up_to(path: &Path, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let name = path.display();
    let unreadable = || format!("cannot read {name}");
    let file = File::open(path).with_context(unreadable)?;
    let length = file.metadata().with_context(unreadable)?.len();
    let remedy = "check that it is the right file, and strip debug information";
    anyhow::ensure!(
        length <= bytes_max,
        "{name} has {length} bytes, the limit for modules is {bytes_max}: {remedy}"
    );
    // A pipe has no length.
    let mut bytes = Vec::with_capacity(length as usize);
    file.take(bytes_max + 1).read_to_end(&mut bytes).with_context(unreadable)?;
    anyhow::ensure!(
        bytes.len() as u64 <= bytes_max,
        "{name} has more than {bytes_max} bytes, the limit for modules: {remedy}"
    );
    Ok(bytes)
}
