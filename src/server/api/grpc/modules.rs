//! The gRPC service `Modules`: uploads, lists and deletes modules.

use bytes::{Bytes, BytesMut};
use tonic::{Request, Response, Status, Streaming};

use crate::api::{GrpcResult, GrpcServices, PAGE_MAX, audit, page, parse_digest, refused};
use crate::error::Error;
use crate::id::Digest;
use crate::memory;
use crate::messages::Push;
use crate::node::Deletion;
use crate::proto::v1::modules_server::Modules;
use crate::proto::v1::{self, push_module_request::Part};

/// Maximum size of a label.
const LABEL_BYTES_MAX: usize = 255;

/// The most modules in one request to delete them.
const DELETIONS_MAX: usize = 1_000;

/// An upload in progress.
#[derive(Debug)]
struct Upload {
    digest: Digest,
    label: String,
    total_bytes: u64,
    bytes: BytesMut,
}

impl Upload {
    /// Begins the upload that `header` announces.
    fn begin(header: v1::PushModuleHeader, bytes_max: u64) -> Result<Upload, Error> {
        let v1::PushModuleHeader { digest, label, total_bytes } = header;
        if total_bytes > bytes_max {
            return Err(Error::TooLarge(format!(
                "the module has {total_bytes} bytes, the limit is {bytes_max}: make it smaller, or raise \
                 `limits.module_bytes_max`"
            )));
        }
        if label.len() > LABEL_BYTES_MAX || label.chars().any(char::is_control) {
            return Err(Error::Invalid(format!(
                "a label has at most {LABEL_BYTES_MAX} bytes and no control characters; this one has {} \
                 bytes",
                label.len()
            )));
        }
        // Its pages take memory only once they are written. A buffer that grows would be copied.
        let bytes = BytesMut::with_capacity(total_bytes as usize);
        Ok(Upload { digest: parse_digest(&digest)?, label, total_bytes, bytes })
    }

    fn add(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let bytes = self.bytes.len() as u64 + chunk.len() as u64;
        if bytes > self.total_bytes {
            let announced = self.total_bytes;
            return Err(Error::Invalid(format!(
                "at least {bytes} bytes were sent, but {announced} were announced"
            )));
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self) -> Result<Push, Error> {
        let (sent, announced) = (self.bytes.len() as u64, self.total_bytes);
        if sent < announced {
            return Err(Error::Invalid(format!(
                "the upload ended after {sent} of {announced} bytes: send it again"
            )));
        }
        Ok(Push { digest: self.digest, label: self.label, bytes: Bytes::from(self.bytes) })
    }
}

/// Fails unless the budget of memory has room for the rest of an upload.
async fn make_room(bytes: usize) -> Result<(), Error> {
    if memory::check_room(bytes).is_ok() {
        return Ok(());
    }

    let made = tokio::task::spawn_blocking(move || memory::make_room(bytes)).await;
    let made = made.map_err(|why| Error::Unavailable(format!("shrinking the caches has failed: {why}")))?;
    made.map_err(|shortage| Error::LimitReached(format!("the module cannot be received, because {shortage}")))
}

async fn receive(parts: &mut Streaming<v1::PushModuleRequest>, bytes_max: u64) -> Result<Push, Status> {
    let first = parts.message().await?.and_then(|message| message.part);
    let Some(Part::Header(header)) = first else {
        let text = "the first message of an upload must be its header";
        return Err(refused(Error::Invalid(text.into())));
    };
    let mut upload = Upload::begin(header, bytes_max).map_err(refused)?;
    while let Some(message) = parts.message().await? {
        match message.part {
            Some(Part::Chunk(chunk)) => {
                make_room(upload.total_bytes as usize - upload.bytes.len()).await.map_err(refused)?;
                upload.add(&chunk).map_err(refused)?;
            }
            Some(Part::Header(_)) | None => {
                let text = "only the first message of an upload is a header; the others are chunks";
                return Err(refused(Error::Invalid(text.into())));
            }
        }
    }
    upload.finish().map_err(refused)
}

#[tonic::async_trait]
impl Modules for GrpcServices {
    async fn push(&self, request: Request<Streaming<v1::PushModuleRequest>>) -> GrpcResult<v1::Module> {
        // Further uploads wait here, so that at most `UPLOADS_MAX` modules are held in memory.
        let _turn = self.0.uploads.acquire().await;
        let push = receive(&mut request.into_inner(), self.0.limits.module_bytes_max).await?;
        audit::note_details(format_args!("the module {}", push.digest));
        let module = self.0.node.push_module(push).await.map_err(refused)?;
        Ok(Response::new(module.into()))
    }

    async fn list(&self, request: Request<v1::ListModulesRequest>) -> GrpcResult<v1::ListModulesResponse> {
        let v1::ListModulesRequest { limit, after } = request.into_inner();
        let after = match after.as_str() {
            "" => None,
            digest => Some(parse_digest(digest).map_err(refused)?),
        };
        let (modules, more) = page(self.0.node.modules(), after.as_ref(), limit, PAGE_MAX, |m| &m.digest);
        let modules = modules.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ListModulesResponse { modules, more }))
    }

    async fn get(&self, request: Request<v1::GetModuleRequest>) -> GrpcResult<v1::Module> {
        let digest = self.0.module_digest(&request.into_inner().digest).await.map_err(refused)?;
        let module = self.0.node.find_module(digest).await.map_err(refused)?;
        Ok(Response::new(module.into()))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteModulesRequest>,
    ) -> GrpcResult<v1::DeleteModulesResponse> {
        let v1::DeleteModulesRequest { digests, age_min_ms, dry_run } = request.into_inner();
        if digests.len() > DELETIONS_MAX {
            return Err(refused(Error::TooLarge(format!(
                "the request names {} modules, the limit is {DELETIONS_MAX}: send several",
                digests.len()
            ))));
        }
        let modules = digests.iter().map(|digest| parse_digest(digest)).collect::<Result<_, _>>();
        let deletion = Deletion { modules: modules.map_err(refused)?, age_min_ms, is_dry_run: dry_run };
        let report = self.0.node.delete_modules(deletion).await.map_err(refused)?;
        let deleted = Vec::from_iter(report.deleted.keys().map(Digest::to_string));
        match (dry_run, deleted.is_empty()) {
            (true, _) => audit::note_details(format_args!("a dry run")),
            (false, true) => audit::note_details(format_args!("no module was deleted")),
            (false, false) => {
                audit::note_details(format_args!("deleted {}: {}", deleted.len(), deleted.join(" ")))
            }
        }
        let deleted = report.deleted.into_iter().map(|(digest, bytes)| (digest, String::new(), bytes));
        let kept = report.kept.into_iter().map(|(digest, reason)| (digest, reason, 0));
        let mut modules = Vec::from_iter(deleted.chain(kept).map(|(digest, kept_because, freed_bytes)| {
            v1::ModuleDeletion { digest: digest.to_string(), kept_because, freed_bytes }
        }));
        modules.sort_by(|a, b| a.digest.cmp(&b.digest));
        let absent_nodes = report.absent_nodes.into_iter().collect();
        Ok(Response::new(v1::DeleteModulesResponse { modules, absent_nodes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(total_bytes: u64) -> v1::PushModuleHeader {
        v1::PushModuleHeader { digest: Digest::of(b"abc").to_string(), label: "x.wasm".into(), total_bytes }
    }

    #[test]
    fn an_upload_yields_the_announced_module() {
        let mut upload = Upload::begin(header(3), 10).unwrap();
        upload.add(b"ab").unwrap();
        upload.add(b"").unwrap();
        upload.add(b"c").unwrap();
        let push = upload.finish().unwrap();
        assert_eq!((&push.bytes[..], push.digest), (&b"abc"[..], Digest::of(b"abc")));
    }

    #[test]
    fn an_upload_over_the_limit_is_refused_before_it_begins() {
        let error = Upload::begin(header(11), 10).unwrap_err();
        assert!(matches!(&error, Error::TooLarge(text) if text.contains("11") && text.contains("10")));
    }

    #[test]
    fn more_or_less_than_announced_is_refused() {
        let mut upload = Upload::begin(header(3), 10).unwrap();
        assert!(upload.add(b"abcd").is_err());
        upload.add(b"ab").unwrap();
        let error = upload.finish().unwrap_err().to_string();
        assert!(error.contains("2 of 3"), "{error}");
    }

    #[test]
    fn a_bad_digest_or_label_is_refused() {
        let bad = v1::PushModuleHeader { digest: "12".into(), ..header(1) };
        assert!(Upload::begin(bad, 10).unwrap_err().to_string().contains("\"12\""));
        let bad = v1::PushModuleHeader { label: "a\u{1b}[2J".into(), ..header(1) };
        assert!(Upload::begin(bad, 10).is_err());
        let bad = v1::PushModuleHeader { label: "x".repeat(256), ..header(1) };
        assert!(Upload::begin(bad, 10).unwrap_err().to_string().contains("256"));
    }
}
