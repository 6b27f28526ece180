//! The gRPC service `LiveQueries`.

use futures_util::{StreamExt, stream};
use tonic::codegen::BoxStream;
use tonic::{Request, Response};

use crate::api::auth::Caller;
use crate::api::live::{CallInput, LiveStream, StreamCall, StreamRequest};
use crate::api::{GrpcResult, GrpcServices, refused};
use crate::id::Index;
use crate::node::{AcceptedEncodings, AnswerSyntax, EncodedAnswer, EncodedUpdate};
use crate::proto::live::v1::answer::Outcome;
use crate::proto::live::v1::live_queries_server::LiveQueries;
use crate::proto::live::v1::{Call, Encoded, SubscribeRequest, SubscribeResponse};

#[tonic::async_trait]
impl LiveQueries for GrpcServices {
    type SubscribeStream = BoxStream<SubscribeResponse>;

    async fn subscribe(&self, request: Request<SubscribeRequest>) -> GrpcResult<Self::SubscribeStream> {
        let caller = Caller::of(request.extensions());
        let SubscribeRequest { machine, calls, after, min_index, accept_patch, accept_gzip } =
            request.into_inner();
        let convert = |Call { request, hash, refresh_ms }| {
            // A copy, so that the stream does not keep the buffer of its request.
            let input = CallInput::Bytes(request.to_vec().into());
            StreamCall { input, syntax: AnswerSyntax::Binary, hash, refresh_ms }
        };
        let calls = calls.into_iter().map(convert).collect();
        let accepted = AcceptedEncodings { patch: accept_patch, gzip: accept_gzip, gzip_stream: false };
        let request = StreamRequest { machine, calls, after, min_index: Index(min_index), accepted };
        let (open, first) = LiveStream::open(&self.0, caller, request, None).await.map_err(refused)?;
        let rest = stream::try_unfold(open, |mut open| async move {
            open.next().await.map(|update| Some((response_of(update), open))).map_err(refused)
        });
        Ok(Response::new(Box::pin(stream::iter([Ok(response_of(first))]).chain(rest))))
    }
}

fn response_of(EncodedUpdate { update, encodings }: EncodedUpdate) -> SubscribeResponse {
    let mut response = SubscribeResponse::from(update);
    for (answer, encoding) in response.answers.iter_mut().zip(&encodings) {
        if let Some(EncodedAnswer::Packed { data, base, is_gzip }) = encoding.as_ref().map(|it| &it.answer) {
            let base = base.clone().unwrap_or_default();
            answer.outcome = Some(Outcome::Encoded(Encoded { data: data.clone(), gzip: *is_gzip, base }));
        }
    }
    response
}
