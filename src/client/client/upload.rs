//! Uploads modules with a report of the progress, and deletes them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use tonic::Request;

use super::{COMPILE_TIMEOUT, Client, Failures, RetryPolicy};
use crate::error::Error;
use crate::id::Digest;
use crate::messages::ModuleInfo;
use crate::proto::v1::modules_client::ModulesClient;
use crate::proto::v1::{self, push_module_request::Part};

/// Size of one message of an upload.
const CHUNK_BYTES: usize = 128 << 10;

/// The most modules in one request to delete them.
const DELETIONS_MAX: usize = 1_000;

impl Client {
    /// Uploads a module, and waits until it is checked, durable and compiled. `label` is for people: a file
    /// name. `progress` is called with the number of bytes handed to the network so far.
    ///
    /// The digest in the answer is the module's name. It differs from that of `bytes` if those were a core
    /// module, which the node turns into a component.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(client: statehouse::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let component = std::fs::read("counter.component.wasm")?;
    /// let module = client.push_module("counter", component.into(), |_bytes_sent| {}).await?;
    /// client.create_machine("sum", &module.digest.to_string(), "").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Invalid` names what is wrong with the module, `TooLarge` the limit.
    pub async fn push_module(
        &self,
        label: &str,
        bytes: Bytes,
        progress: impl FnMut(u64) + Send + 'static,
    ) -> Result<ModuleInfo, Error> {
        let progress = Arc::new(Mutex::new(progress));
        let digest = Digest::of(&bytes);
        let messages = || {
            let progress = progress.clone();
            parts(label, digest, bytes.clone(), move |sent| (*progress.lock())(sent))
        };
        self.with_login(|| self.upload(&messages)).await?.try_into()
    }

    /// Asks whether a node accepts a module of this size, without sending the module.
    ///
    /// # Errors
    /// `TooLarge` names the limit.
    #[doc(hidden)]
    pub async fn check_module_size(&self, total_bytes: u64) -> Result<(), Error> {
        let messages = || std::iter::once(header("", Digest::of(b""), total_bytes));
        match self.with_login(|| self.upload(&messages)).await {
            // A node checks the size in the header before it finds that the bytes are missing.
            Ok(_) | Err(Error::Invalid(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes those of the modules that nothing needs, and that were pushed at least `age_min_ms` ago.
    #[doc(hidden)]
    pub async fn delete_modules(
        &self,
        digests: &[Digest],
        age_min_ms: u64,
        dry_run: bool,
    ) -> Result<v1::DeleteModulesResponse, Error> {
        let (client, mut all) = (self.waiting_for_compilers(), v1::DeleteModulesResponse::default());
        for digests in digests.chunks(DELETIONS_MAX) {
            let digests = digests.iter().map(Digest::to_string).collect();
            let message = v1::DeleteModulesRequest { digests, age_min_ms, dry_run };
            let call = |channel, message| async move { ModulesClient::new(channel).delete(message).await };
            let response = client.call(RetryPolicy::IfNotDone, message, call).await?;
            all.modules.extend(response.modules);
            all.absent_nodes.extend(response.absent_nodes);
        }
        all.absent_nodes.sort();
        all.absent_nodes.dedup();
        Ok(all)
    }

    /// Sends the messages of an upload to one node after another, until one answers.
    async fn upload<M>(&self, messages: &(impl Fn() -> M + Sync)) -> Result<v1::Module, Error>
    where
        M: Iterator<Item = v1::PushModuleRequest> + Send + 'static,
    {
        let mut failures = Failures::default();
        for (_, peer) in self.nodes.in_turn() {
            let mut request = Request::new(stream::iter(messages()));
            request.set_timeout(COMPILE_TIMEOUT);
            match ModulesClient::new(self.connection(peer)).push(request).await {
                Ok(module) => return Ok(module.into_inner()),
                // Uploading the same bytes again does no harm.
                Err(status) => failures.add(RetryPolicy::Always, peer.error(&status))?,
            }
        }
        Err(failures.end())
    }
}

/// The first message of an upload.
fn header(label: &str, digest: Digest, total_bytes: u64) -> v1::PushModuleRequest {
    let header = v1::PushModuleHeader { digest: digest.to_string(), label: label.into(), total_bytes };
    v1::PushModuleRequest { part: Some(Part::Header(header)) }
}

/// The messages of an upload. Each is created when it is needed, and `report` is called then.
fn parts<R: FnMut(u64) + Send + 'static>(
    label: &str,
    digest: Digest,
    bytes: Bytes,
    mut report: R,
) -> impl Iterator<Item = v1::PushModuleRequest> + Send + use<R> {
    let header = header(label, digest, bytes.len() as u64);
    let chunks = (0..bytes.len()).step_by(CHUNK_BYTES).map(move |from| {
        let to = bytes.len().min(from + CHUNK_BYTES);
        report(to as u64);
        v1::PushModuleRequest { part: Some(Part::Chunk(bytes.slice(from..to))) }
    });
    std::iter::once(header).chain(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_the_header_and_all_bytes() {
        let bytes = Bytes::from(vec![7; CHUNK_BYTES * 2 + 1]);
        let sent = Arc::new(Mutex::new(Vec::new()));
        let log = sent.clone();
        let parts: Vec<_> =
            parts("x.wasm", Digest::of(&bytes), bytes.clone(), move |n| log.lock().push(n)).collect();
        assert!(matches!(&parts[0].part, Some(Part::Header(h)) if h.total_bytes == bytes.len() as u64));
        let chunks: Vec<u8> = parts[1..]
            .iter()
            .flat_map(|part| match &part.part {
                Some(Part::Chunk(chunk)) => chunk.to_vec(),
                _ => panic!("not a chunk"),
            })
            .collect();
        assert_eq!(chunks, bytes);
        let steps = [CHUNK_BYTES, CHUNK_BYTES * 2, CHUNK_BYTES * 2 + 1].map(|n| n as u64);
        assert_eq!(*sent.lock(), steps);
    }
}
