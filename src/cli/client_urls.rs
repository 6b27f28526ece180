//! Chooses the URLs that a node advertises to etcd clients.
//!
//! Many clients fetch the member list once and then use only its URLs, so a wrong URL cuts them off.

use std::net::{IpAddr, SocketAddr};

use super::Usage;
use super::lifecycle::advertised;
use crate::config::{Listen, is_unspecified};

/// Checks that there is an address to advertise, before anything is opened.
///
/// # Errors
/// If the node listens on all addresses of its computer and none is given for others to use, or if URLs are
/// given and the node does not serve etcd clients.
pub fn check(listen: &Listen) -> Result<(), Usage> {
    match &listen.etcd {
        None if !listen.etcd_advertise.is_empty() => Err(Usage(
            "--etcd-advertise needs an address at which the node listens for etcd clients: add --etcd \
             HOST:PORT"
                .into(),
        )),
        Some(etcd)
            if is_unspecified(&etcd.address)
                && listen.advertise.is_none()
                && listen.etcd_advertise.is_empty() =>
        {
            let port = etcd.address.rsplit_once(':').map_or("PORT", |(_, port)| port);
            Err(Usage(format!(
                "--etcd {} listens on all addresses of this computer, and etcd clients need a specific one: \
                 add --etcd-advertise http://HOST:{port}, or --advertise HOST for other nodes and all \
                 clients",
                etcd.address
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the URLs of a node that listens at `bound`, in the catalog's format: separated by commas, and
/// without `http://`.
///
/// # Errors
/// If `--advertise` is given and the port is not fixed.
pub fn of_node(listen: &Listen, wanted: &str, bound: SocketAddr) -> anyhow::Result<String> {
    if !listen.etcd_advertise.is_empty() {
        let stored = listen.etcd_advertise.iter().map(|url| url.strip_prefix("http://").unwrap_or(url));
        return Ok(stored.collect::<Vec<_>>().join(","));
    }
    let address = match &listen.advertise {
        Some(host) if bound.ip().is_loopback() && !is_loopback(host) => {
            tracing::warn!(
                "etcd clients on other computers cannot connect to this node, because it listens for them \
                 only at {bound}: change --etcd, or give the URL of a proxy with --etcd-advertise"
            );
            bound.to_string()
        }
        Some(host) => advertised(host, wanted)?,
        None => bound.to_string(),
    };
    Ok(if listen.tls.is_some() { format!("https://{address}") } else { address })
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::EtcdListen;

    fn urls(bound: &str, advertise: Option<&str>, etcd_advertise: &[&str]) -> Result<String, String> {
        let listen = Listen {
            advertise: advertise.map(Into::into),
            etcd_advertise: etcd_advertise.iter().map(|url| url.to_string()).collect(),
            ..Listen::default()
        };
        of_node(&listen, bound, bound.parse().unwrap()).map_err(|why| why.to_string())
    }

    #[test]
    fn clients_get_urls_at_which_the_node_is_reachable() {
        let (all, local, own) = ("0.0.0.0:2379", "127.0.0.1:2379", "10.0.0.1:2379");
        for (bound, advertise, due) in [
            (own, None, own),
            (local, None, local),
            (all, Some("a.example.com"), "a.example.com:2379"),
            (own, Some("a.example.com"), "a.example.com:2379"),
            // The port is open on the loopback address only.
            (local, Some("a.example.com"), local),
            (local, Some("127.0.0.9"), "127.0.0.9:2379"),
        ] {
            assert_eq!(urls(bound, advertise, &[]).as_deref(), Ok(due), "{bound} {advertise:?}");
            let given = ["http://b:1", "https://c:2"];
            assert_eq!(urls(bound, advertise, &given).as_deref(), Ok("b:1,https://c:2"));
        }
    }

    #[test]
    fn an_address_that_cannot_be_known_is_refused() {
        for (address, advertise, is_known) in [
            ("0.0.0.0:2379", None, false),
            ("[::]:2379", None, false),
            ("0.0.0.0:2379", Some("a"), true),
            ("127.0.0.1:2379", None, true),
        ] {
            let etcd = EtcdListen { address: address.into(), machine: "kv".into() };
            let advertise = advertise.map(String::from);
            let listen = Listen { etcd: Some(etcd), advertise, ..Listen::default() };
            assert_eq!(check(&listen).is_ok(), is_known, "{listen:?}");
            assert!(check(&Listen { etcd_advertise: vec!["http://a:1".into()], ..listen }).is_ok());
        }
    }
}
