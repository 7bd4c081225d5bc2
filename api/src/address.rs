//! Checks the address that a controller or a host tells the others, before it is stored.

use std::net::{IpAddr, SocketAddr};

use crate::error::ApiError;

/// Checks that `address` is a `host:port` at which one machine can be called.
///
/// # Errors
/// `invalid-argument`, with what is wrong.
pub fn check(address: &str) -> Result<(), ApiError> {
    flaw(address).map_or(Ok(()), |flaw| {
        let example = "write HOST:PORT, such as 192.0.2.1:7470, [2001:db8::1]:7470 or rack1.example.org:7470";
        Err(ApiError::invalid(format!("the address '{}' {flaw}: {example}", address.escape_debug())))
    })
}

fn flaw(address: &str) -> Option<&'static str> {
    if address.contains('/') {
        return Some("is a URL, a range or a path");
    }
    if address.contains(char::is_whitespace) {
        return Some("has a space in it");
    }
    let is_bare = address.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let Some((host, port)) = address.rsplit_once(':').filter(|_| !is_bare) else { return Some("has no port") };
    if port.starts_with('+') || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Some("has no port from 1 to 65535");
    }
    match address.parse::<SocketAddr>().map(|it| it.ip().to_canonical()) {
        Ok(ip) if ip.is_unspecified() => Some("is one to listen on, and leads each caller to itself"),
        Ok(ip) if ip.is_multicast() || ip == IpAddr::from([255; 4]) => Some("is not that of one machine"),
        Ok(_) => None,
        Err(_) => (!is_name(host)).then_some("has neither an IP address nor a host name"),
    }
}

/// A name does not end in a number: the C library would read `10.1` or `192.0.2.010` as some other address.
fn is_name(host: &str) -> bool {
    let is_label = |it: &str| !it.is_empty() && it.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    let mut labels = host.strip_suffix('.').unwrap_or(host).rsplit('.');
    labels.next().is_some_and(|last| is_label(last) && !last.bytes().all(|b| b.is_ascii_digit()))
        && labels.all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_address_is_refused_with_its_flaw() {
        for good in ["192.0.2.1:7470", "[2001:db8::1]:1", "rack1:7470", "Rack-1.example.org.:65535"] {
            assert_eq!(check(good), Ok(()));
        }
        for (flaw, addresses) in [
            ("has no port:", &["", "192.0.2.2", "rack1", "2001:db8::1:7470", "[::1]"][..]),
            ("from 1 to 65535", &["rack1:0", "rack1:99999", "rack1:", "rack1:https"]),
            ("URL", &["https://rack1:7470", "192.0.2.1/24:7470", "unix:/run/a"]),
            ("listen on", &["0.0.0.0:7470", "[::]:7470", "[::ffff:0.0.0.0]:7470"]),
            ("one machine", &["224.0.0.1:7470", "255.255.255.255:7470"]),
            ("space", &[" rack1:7470", "rack1:7470\r"]),
            ("neither", &[":7470", "192.0.2.256:7470", "10.1:7470", "a..b:7470", "a:1,b:2", "root@rack1:7470"]),
        ] {
            for address in addresses {
                assert!(check(address).is_err_and(|it| it.message.contains(flaw)), "{address}: {:?}", check(address));
            }
        }
    }
}
