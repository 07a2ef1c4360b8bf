//! Socket addresses in flags and environment variables.

use std::net::SocketAddr;

/// Parses `IP:PORT`. An IPv4 address may be in brackets too, so that a template such as `[$(POD_IP)]:8300` works for
/// both address families.
pub(crate) fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let bracketed = || {
        let (ip, port) = text.strip_prefix('[')?.split_once("]:")?;
        Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
    };
    text.parse()
        .ok()
        .or_else(bracketed)
        .ok_or("expected an IP address and a port, like 10.0.0.1:8400 or [fd00::1]:8400")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_are_optional_for_ipv4_and_required_for_ipv6() {
        for (text, parsed) in [("10.0.0.1:1", "10.0.0.1:1"), ("[10.0.0.1]:1", "10.0.0.1:1"), ("[::1]:1", "[::1]:1")] {
            assert_eq!(parse_address(text).unwrap().to_string(), parsed);
        }
        for invalid in ["fd00::1:8300", "[10.0.0.1]", "[host]:1", "[]:1", "[10.0.0.1]:65536"] {
            assert!(parse_address(invalid).is_err(), "{invalid}");
        }
    }
}
