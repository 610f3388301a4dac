use std::net::IpAddr;

use ipnet::IpNet;
use tidings_bounds::address::unquoted;

/// The hosts in `NO_PROXY`, and loopback. The variable has no standard, so this type understands
/// the forms of curl and Go, and the wildcards of desktop settings. Other entries match nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Exceptions(String);

impl Exceptions {
    pub(super) fn new(list: &str) -> Self {
        Self(format!("localhost,127.0.0.0/8,::1,{}", unquoted(list)).to_ascii_lowercase())
    }

    /// Returns whether an entry matches this `host:port`.
    pub(super) fn contain(&self, target: &str) -> bool {
        let target = target.to_ascii_lowercase();
        let (host, port) = split_port(&target);
        let mut entries = self.0.split([',', ';', ' ', '\t', '\n']).map(split_port);
        entries.any(|(pattern, only_port)| {
            (only_port.is_none() || only_port == port) && matches(pattern, host)
        })
    }
}

/// Also removes brackets and dots around the host.
fn split_port(text: &str) -> (&str, Option<&str>) {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
        _ => (text, None),
    };
    (host.trim_matches(['[', ']', '.']), port)
}

fn matches(pattern: &str, host: &str) -> bool {
    if pattern.ends_with('*') {
        return pattern.split_once('*').is_some_and(|(start, rest)| {
            host.starts_with(start) && rest.trim_matches(['.', '*']).is_empty()
        });
    }
    if let Ok(ip) = host.parse::<IpAddr>() {
        return pattern.parse() == Ok(ip)
            || pattern.parse::<IpNet>().is_ok_and(|net| net.contains(&ip));
    }
    let subdomain = host.strip_suffix(pattern.trim_start_matches(['*', '.']));
    subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_is_read_as_people_write_it() {
        for (list, excepted, other) in [
            ("", "127.0.0.2:1", "hub:1"),
            (",", "LocalHost:1", "hub.:1"),
            ("corp.example", "n1.corp.example.:1", "mycorp.example:1"),
            ("a, .Corp.example", "corp.example:1", "example:1"),
            ("'a *.corp'", "n1.corp:1", "corp.example:1"),
            ("a;hub:443", "hub:443", "hub:7946"),
            ("10.0.0.0/8", "10.1.2.3:1", "11.0.0.1:1"),
            ("10.0.0.1,0.11", "10.0.0.1:1", "10.0.0.11:1"),
            ("192.168.*.*,*x*", "192.168.1.2:1", "192.169.1.2:1"),
            ("fd00::/8", "[fd00::1]:1", "[fe00::1]:1"),
            ("fd00:0::1", "[fd00::1]:2", "[fd00::]:1"),
            ("[fd00::1]:1", "[fd00::1]:1", "[fd00::1]:2"),
        ] {
            let exceptions = Exceptions::new(list);
            assert!(
                exceptions.contain(excepted) && !exceptions.contain(other),
                "{list}"
            );
            assert!(Exceptions::new("*").contain(other));
        }
    }
}
