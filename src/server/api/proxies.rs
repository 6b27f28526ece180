//! Finds the address of a client behind the proxies that the operator trusts.
//!
//! Must never believe a part of `X-Forwarded-For` that a trusted proxy has not written.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use tonic::codegen::http::HeaderMap;

use super::socket::ClientInfo;

const HEADER: &str = "x-forwarded-for";

#[derive(Default)]
pub struct TrustedProxies(Vec<IpNet>);

impl TrustedProxies {
    /// Reads addresses and networks.
    pub fn parse(texts: &[String]) -> Result<TrustedProxies, String> {
        let parse = |text: &String| {
            let address = text.trim().parse().map(|address: IpAddr| address.to_canonical().into());
            address.or_else(|_| text.trim().parse::<IpNet>()).map_err(|_| {
                format!("{text:?} cannot be a trusted proxy: give an IP address, or a network as 10.0.0.0/8")
            })
        };
        texts.iter().map(parse).collect::<Result<_, _>>().map(TrustedProxies)
    }

    /// The address of a request's sender. Each proxy appends that of its own client to the header.
    pub fn sender(&self, headers: &HeaderMap, client: Option<&ClientInfo>) -> Option<IpAddr> {
        let mut sender = client?.address?.to_canonical();
        let lines = headers.get_all(HEADER).into_iter().rev();
        let mut hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        while self.0.iter().any(|network| network.contains(&sender))
            && let Some(earlier) = hops.next().and_then(parse_hop)
        {
            sender = earlier;
        }
        Some(sender)
    }

    /// The same for a request to a gRPC service.
    pub fn sender_of<M>(&self, request: &tonic::Request<M>) -> Option<IpAddr> {
        self.sender(request.metadata().as_ref(), request.extensions().get())
    }
}

/// Copies the proxies' header to the metadata of a call within this process, in place of any other value.
pub fn copy_forwarded_for(headers: &HeaderMap, metadata: &mut HeaderMap) {
    metadata.remove(HEADER);
    for line in headers.get_all(HEADER) {
        metadata.append(HEADER, line.clone());
    }
}

/// Some proxies add the port.
fn parse_hop(bytes: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(bytes).ok()?.trim();
    let address = text.parse().map(|with_port: SocketAddr| with_port.ip());
    Some(address.or_else(|_| text.trim_matches(['[', ']']).parse()).ok()?.to_canonical())
}
