use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::Proxy;
use crate::net::canonical;

/// A path on which a TCP connection may reach a node: directly, or through a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TcpPath {
    /// The node's address. It is unspecified if only the proxy can resolve the node's name.
    pub addr: SocketAddr,
    /// The proxy, which is asked either for the node's name or for its address.
    pub proxy: Option<Proxy>,
}

impl TcpPath {
    /// Returns the paths to a node in the order in which to try them. `name` is its `host:port`. If
    /// the name does not resolve here, pass an unspecified address.
    pub fn all(addr: SocketAddr, name: Option<&str>, proxy: Option<&Proxy>) -> Vec<Self> {
        let is_resolved = name.is_none() || !addr.ip().is_unspecified();
        let proxy = proxy.filter(|proxy| name.is_none_or(|name| proxy.serves(name)));
        let by_name = proxy.zip(name).map(|(proxy, name)| proxy.asking_for(name));
        // The proxy may not know a name that only this machine has.
        let by_addr =
            proxy.filter(|proxy| is_resolved && proxy.serves(&canonical(addr).to_string()));
        let mut proxies: Vec<_> = by_name
            .into_iter()
            .chain(by_addr.cloned())
            .map(Some)
            .collect();
        if is_resolved {
            let is_first = proxy.is_some_and(Proxy::is_last_resort);
            proxies.insert(if is_first { 0 } else { proxies.len() }, None);
        }
        proxies
            .into_iter()
            .map(|proxy| Self { addr, proxy })
            .collect()
    }

    /// Returns the first path on which an attempt succeeds. The next attempt begins when one has
    /// failed, or after the `head_start`, as in RFC 8305.
    ///
    /// # Errors
    /// All attempts have failed.
    pub async fn race<T, E, F: Future<Output = Result<T, E>>>(
        paths: Vec<Self>,
        head_start: Duration,
        attempt: impl Fn(Self) -> F,
    ) -> Result<(Self, T), Vec<(Self, E)>> {
        let mut waiting = paths.into_iter();
        let mut running = FuturesUnordered::new();
        let mut failures = Vec::new();
        loop {
            if let Some(path) = waiting.next() {
                let attempt = attempt(path.clone());
                running.push(async move { (path, attempt.await) });
            }
            tokio::select! {
                biased;
                ended = running.next() => match ended {
                    Some((path, Ok(value))) => return Ok((path, value)),
                    Some((path, Err(error))) => failures.push((path, error)),
                    None => return Err(failures),
                },
                () = sleep(head_start), if waiting.len() > 0 => {}
            }
        }
    }

    /// Returns one error for the failures of all paths.
    pub fn combine(mut failures: Vec<(Self, io::Error)>) -> io::Error {
        if failures.len() == 1 {
            return failures.remove(0).1;
        }
        failures.sort_by_key(|(path, _)| path.proxy.is_none());
        let describe = |(path, error): &(Self, io::Error)| match path.proxy {
            Some(_) => error.to_string(),
            None => format!("directly: {error}"),
        };
        let mut texts: Vec<_> = failures.iter().map(describe).collect();
        texts.dedup();
        io::Error::other(texts.join("; "))
    }

    /// Returns the error for a connection that was not open in time.
    pub fn timed_out(&self) -> io::Error {
        match self.proxy {
            Some(_) => self.error(io::ErrorKind::TimedOut, "it does not answer"),
            None => io::ErrorKind::TimedOut.into(),
        }
    }

    /// Returns an error that names the proxy, if the path has one.
    pub(crate) fn error(&self, kind: io::ErrorKind, problem: impl Display) -> io::Error {
        match &self.proxy {
            Some(proxy) => io::Error::new(kind, format!("proxy {proxy}: {problem}")),
            None => io::Error::new(kind, problem.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_proxy_comes_first_and_that_of_the_environment_last() {
        let configured: Proxy = "proxy:1".parse().unwrap();
        let inherited = Proxy::from_variables(|name| match name {
            "HTTPS_PROXY" => Some("proxy:1".into()),
            "NO_PROXY" => Some(".corp,10.0.0.0/8".into()),
            _ => None,
        });
        let inherited = inherited.unwrap().unwrap();
        for (proxy, addr, name, expected) in [
            (
                &configured,
                "10.0.0.1:1",
                Some("hub:1"),
                "name address direct",
            ),
            (
                &inherited,
                "192.0.2.1:1",
                Some("hub:1"),
                "direct name address",
            ),
            (&inherited, "192.0.2.1:1", Some("hub.corp:1"), "direct"),
            (&inherited, "10.0.0.1:1", None, "direct"),
            (&inherited, "0.0.0.0:1", Some("hub:1"), "name"),
            (&inherited, "0.0.0.0:1", Some("hub.corp:1"), ""),
        ] {
            let paths = TcpPath::all(addr.parse().unwrap(), name, Some(proxy));
            let kinds = paths.iter().map(|path| match &path.proxy {
                Some(proxy) if proxy.asks_for_name() => "name",
                Some(_) => "address",
                None => "direct",
            });
            assert_eq!(kinds.collect::<Vec<_>>().join(" "), expected);
        }
    }
}
