//! Parses network addresses as people write them, and normalizes them.
//!
//! Accepts a leading `http://`, a trailing slash, surrounding spaces, and IPv6 addresses with or without
//! brackets; for servers also `https://`. Rejects everything else with a message that contains the text and
//! the expected form. Must never resolve a name, or repeat a password.

use std::net::{IpAddr, Ipv6Addr};

/// The example address in error messages.
const EXAMPLE: &str = "127.0.0.1:7070";

/// Parses `host:port`. The result has an IPv6 address in brackets.
///
/// # Errors
/// A message with the text, the problem and the expected form.
pub fn host_and_port(text: &str) -> Result<String, String> {
    refuse_password(text)?;
    let refused = |why: String| format!("{text:?} is not an address: {why}");
    let bare = without_url(text).map_err(refused)?;
    let expected = format!("host:port is expected, such as {EXAMPLE}");
    if is_ipv6(bare) && !bare.rsplit_once(':').is_some_and(|(host, port)| is_ipv6(host) && is_port(port)) {
        return Err(refused(format!("its port is missing: write it as [{bare}]:7070")));
    }
    let Some((host, port)) = bare.rsplit_once(':') else { return Err(refused(expected)) };
    if host.is_empty() || host == "*" {
        let all = format!("{expected}; 0.0.0.0:{port} stands for all addresses of a computer");
        return Err(refused(all));
    }
    if !is_port(port) {
        return Err(refused(format!("{expected}, with a port from 0 to 65535")));
    }
    Ok(format!("{}:{port}", host_alone(host).ok_or_else(|| refused(expected))?))
}

/// Parses the address of a server: `host:port`, with `http://` or `https://` before it if it says whether to
/// use TLS. The result keeps them.
///
/// # Errors
/// A message with the text, the problem and the expected form.
pub fn server(text: &str) -> Result<String, String> {
    refuse_password(text)?;
    let bare = text.trim();
    match bare.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") && !rest.contains("://") => {
            Ok(format!("https://{}", host_and_port(rest).map_err(|why| named(text, rest, &why))?))
        }
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("http") => {
            Ok(format!("http://{}", host_and_port(text)?))
        }
        Some((scheme, _)) => {
            Err(format!("{text:?} is not an address: {scheme}:// is unknown; http:// and https:// are known"))
        }
        None => host_and_port(text),
    }
}

/// Refuses `USER:PASSWORD@` before a host, with a message that does not repeat it.
pub fn refuse_password(text: &str) -> Result<(), String> {
    let bare = text.split_once("://").map_or(text, |(_, rest)| rest);
    match bare.rsplit_once('@').filter(|(credentials, _)| credentials.contains(':')) {
        Some((_, host)) => Err(format!(
            "the address {host:?} has a user and a password before it: leave them out (a client logs in with \
             --user and STATEHOUSE_PASSWORD)"
        )),
        None => Ok(()),
    }
}

/// The host of an address that was parsed: without the port.
pub fn host(address: &str) -> &str {
    split(address).0
}

/// Makes an error about a part of an address name the whole text.
fn named(text: &str, part: &str, why: &str) -> String {
    why.replacen(&format!("{part:?}"), &format!("{text:?}"), 1)
}

/// Parses the host name or IP address that other computers use for this one, with or without a port.
///
/// # Errors
/// A message with the text, the problem and the expected form.
pub fn advertised(text: &str) -> Result<String, String> {
    refuse_password(text)?;
    let refused = |why: &str| format!("{text:?} cannot be advertised: {why}");
    let bare = without_url(text).map_err(|why| refused(&why))?;
    let address = host_alone(bare).or_else(|| host_and_port(text).ok());
    let address =
        address.ok_or_else(|| refused("a name or an IP address is expected, such as node-1.example.com"))?;
    let (host, port) = split(&address);
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()) {
        return Err(refused("it is a wildcard for all addresses, and other computers need one of them"));
    }
    if port == Some(0) {
        return Err(refused("a port from 1 to 65535 is expected"));
    }
    Ok(address)
}

/// Splits an address that was parsed into its host and its port, if it has one.
pub fn split(address: &str) -> (&str, Option<u16>) {
    let with_port = address.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
    with_port.unwrap_or((address, None))
}

/// Strips `http://`, a trailing slash and surrounding spaces.
fn without_url(text: &str) -> Result<&str, String> {
    let text = text.trim();
    let bare = match text.split_once("://") {
        None => text,
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => {
            let why = "https:// does not belong here: a node uses TLS if it has a certificate (--cert, \
                --key)";
            return Err(why.into());
        }
        Some((scheme, _)) => return Err(format!("{scheme}:// does not belong here")),
    };
    Ok(bare.strip_suffix('/').unwrap_or(bare))
}

/// Returns the host as it is written before a port: an IPv6 address in brackets.
fn host_alone(host: &str) -> Option<String> {
    let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if is_ipv6(inner.unwrap_or(host)) {
        return Some(format!("[{}]", inner.unwrap_or(host)));
    }
    let allowed = |c: char| c.is_alphanumeric() || "-._".contains(c);
    (!host.is_empty() && host.chars().all(allowed)).then(|| host.to_owned())
}

/// Whether `text` is an IPv6 address, optionally with an interface number, as in `fe80::1%2`.
fn is_ipv6(text: &str) -> bool {
    let (address, interface) = text.split_once('%').unwrap_or((text, "0"));
    address.parse::<Ipv6Addr>().is_ok() && interface.parse::<u32>().is_ok()
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit()) && text.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_write_an_address_comes_to_one_spelling() {
        for (text, address) in [
            ("localhost:7070", "localhost:7070"),
            (" 10.0.0.1:0 ", "10.0.0.1:0"),
            ("http://node-1.example.com:7070/", "node-1.example.com:7070"),
            ("HTTP://10.0.0.1:80", "10.0.0.1:80"),
            ("node_1:7070/", "node_1:7070"),
            ("[::1]:7070", "[::1]:7070"),
            ("::1:7070", "[::1]:7070"),
            (":::7070", "[::]:7070"),
            ("http://[2001:db8::7]:7070", "[2001:db8::7]:7070"),
            ("fe80::1%2:7070", "[fe80::1%2]:7070"),
        ] {
            assert_eq!(host_and_port(text).as_deref(), Ok(address), "{text:?}");
        }
    }

    #[test]
    fn an_invalid_address_is_quoted_with_its_missing_part() {
        for (text, words) in [
            ("", "host:port is expected"),
            ("nowhere", "host:port is expected"),
            ("7070", "host:port is expected"),
            (":7070", "0.0.0.0:7070"),
            ("*:7070", "0.0.0.0:7070"),
            ("host:", "a port from 0"),
            ("host:+80", "a port from 0"),
            ("host:99999", "a port from 0"),
            ("host:7070/v3", "a port from 0"),
            ("host:7070:7070", "host:port is expected"),
            ("a b:7", "host:port is expected"),
            ("user@host:7", "host:port is expected"),
            ("https://host:1", "https:// does not belong here"),
            ("2001:db8::face", "[2001:db8::face]:7070"),
            ("[::1]", "host:port is expected"),
        ] {
            let message = host_and_port(text).unwrap_err();
            assert!(message.contains(&format!("{text:?}")) && message.contains(words), "{text:?}: {message}");
        }
    }

    #[test]
    fn the_address_of_a_server_says_whether_to_use_tls() {
        for (text, address) in [
            ("localhost:7070", "localhost:7070"),
            (" HTTPS://a.example.com:7070/ ", "https://a.example.com:7070"),
            ("https://::1:7070", "https://[::1]:7070"),
            ("http://10.0.0.1:80/", "http://10.0.0.1:80"),
        ] {
            assert_eq!(server(text).as_deref(), Ok(address), "{text:?}");
        }
        for (text, words) in [
            ("https://a", "host:port is expected"),
            ("unix://a:1", "unix:// is unknown"),
            ("https://http://a:1", "is unknown"),
            ("https://a:99999", "a port from 0"),
        ] {
            let message = server(text).unwrap_err();
            assert!(message.contains(&format!("{text:?}")) && message.contains(words), "{text:?}: {message}");
        }
    }

    #[test]
    fn a_host_is_advertised_with_or_without_a_port() {
        for (text, host) in [
            ("node-1.example.com", "node-1.example.com"),
            ("http://10.0.0.1/", "10.0.0.1"),
            ("::1", "[::1]"),
            ("http://a.example.com:7071/", "a.example.com:7071"),
            ("[::1]:7071", "[::1]:7071"),
            ("[2001:db8::7]", "[2001:db8::7]"),
        ] {
            assert_eq!(advertised(text).as_deref(), Ok(host), "{text:?}");
        }
        for (text, words) in [
            ("a.example.com:0", "from 1 to 65535"),
            ("0.0.0.0:7071", "all addresses"),
            ("0.0.0.0", "all addresses"),
            ("::", "all addresses"),
            ("", "a name or an IP address"),
            ("a b", "a name or an IP address"),
            ("https://a", "https:// does not belong here"),
        ] {
            let message = advertised(text).unwrap_err();
            assert!(message.contains(&format!("{text:?}")) && message.contains(words), "{text:?}: {message}");
        }
    }
}
