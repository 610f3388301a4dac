//! Identifies the other end of a connection: its address or process, and its certificate.

use std::fmt;
use std::net::SocketAddr;

use tokio::net::TcpStream;
use tokio::net::unix::UCred;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::auth::ClientOrigin;
use crate::unix_user::UnixUser;

/// The other end of a connection, as the connection itself
/// identifies it. It contains nothing that only the client claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    endpoint: Endpoint,
    pub(crate) origin: ClientOrigin,
    /// The names in the certificate whose key the client has proved to hold. An authority that is
    /// configured for clients signed it.
    pub(crate) certificate: Option<Vec<String>>,
}

/// The socket at the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Endpoint {
    /// An address on the network.
    Network(SocketAddr),
    /// A process on this machine, as the system identified it when it
    /// connected. Another process may have its ID by now.
    Process(UCred),
}

impl Peer {
    pub(crate) fn tcp(stream: &TcpStream, addr: SocketAddr) -> Self {
        Self::network(addr, ClientOrigin::of_tcp(stream, addr))
    }

    pub(crate) fn network(addr: SocketAddr, origin: ClientOrigin) -> Self {
        Self {
            endpoint: Endpoint::Network(addr),
            origin,
            certificate: None,
        }
    }

    pub(crate) fn process(process: UCred) -> Self {
        Self {
            endpoint: Endpoint::Process(process),
            origin: ClientOrigin::of_user(UnixUser(process.uid())),
            certificate: None,
        }
    }

    /// Returns the client's address. A process on a Unix socket has none.
    pub(crate) fn addr(&self) -> Option<SocketAddr> {
        match self.endpoint {
            Endpoint::Network(addr) => Some(addr),
            Endpoint::Process(_) => None,
        }
    }
}

/// The format for the log.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.endpoint {
            Endpoint::Network(addr) => write!(f, "{addr}")?,
            Endpoint::Process(process) => {
                write!(f, "uid={} gid={}", process.uid(), process.gid())?;
                if let Some(pid) = process.pid() {
                    write!(f, " pid={pid}")?;
                }
            }
        }
        match &self.certificate {
            Some(names) => write!(f, " certificate={names:?}"),
            None => Ok(()),
        }
    }
}

/// Returns the names in a certificate in DER, in the order in which the NATS server looks for a
/// user with that name: email addresses, DNS names, URIs, and the subject as RFC 2253 writes it:
/// `CN=planner,O=Example`. Returns `None` if the bytes are not a certificate.
pub(crate) fn certificate_names(der: &[u8]) -> Option<Vec<String>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let alternatives = alternatives.map_or(&[][..], |names| &names.value.general_names);
    let (mut emails, mut dns, mut uris) = (Vec::new(), Vec::new(), Vec::new());
    for name in alternatives {
        match name {
            GeneralName::RFC822Name(email) => emails.push((*email).to_owned()),
            GeneralName::DNSName(name) => dns.push((*name).to_owned()),
            GeneralName::URI(uri) => uris.push((*uri).to_owned()),
            _ => {}
        }
    }
    let subject = Some(rfc2253(certificate.subject())).filter(|subject| !subject.is_empty());
    let names = [emails, dns, uris].into_iter().flatten().chain(subject);
    Some(names.collect())
}

/// Formats a name as RFC 2253 does: the last part first, and special characters escaped.
fn rfc2253(name: &X509Name<'_>) -> String {
    let parts: Vec<_> = name.iter_rdn().collect();
    let parts = parts.into_iter().rev().map(|part| {
        let attributes: Vec<_> = part.iter().map(attribute).collect();
        attributes.join("+")
    });
    parts.collect::<Vec<_>>().join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let known = SHORT.iter().find(|(known, _)| *known == oid);
    let name = known.map_or(oid.as_str(), |(_, name)| name);
    let mut text = format!("{name}=");
    let value = attribute.as_str().unwrap_or_default();
    let last = value.chars().count().saturating_sub(1);
    for (at, char) in value.chars().enumerate() {
        let is_special = matches!(char, ',' | '+' | '"' | '\\' | '<' | '>' | ';');
        let is_at_edge = (at == 0 && matches!(char, ' ' | '#')) || (at == last && char == ' ');
        if is_special || is_at_edge {
            text.push('\\');
        }
        text.push(char);
    }
    text
}

/// The attributes with a short name in Go, and therefore in the NATS server.
const SHORT: [(&str, &str); 9] = [
    ("2.5.4.6", "C"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.3", "CN"),
    ("2.5.4.5", "SERIALNUMBER"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.17", "POSTALCODE"),
];

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    fn names(params: CertificateParams) -> Vec<String> {
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        certificate_names(certificate.der()).unwrap()
    }

    #[test]
    fn names_are_read_in_the_order_in_which_a_user_is_looked_for() {
        let mut params = CertificateParams::new(vec!["agent.example".to_owned()]).unwrap();
        let text = |text: &str| text.try_into().unwrap();
        params.subject_alt_names.extend([
            SanType::URI(text("spiffe://example/agent")),
            SanType::Rfc822Name(text("agent@example.com")),
        ]);
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CountryName, "NL");
        params
            .distinguished_name
            .push(DnType::OrganizationName, "Agents, Inc.");
        params
            .distinguished_name
            .push(DnType::CommonName, " #1 <x> ");
        let subject = r"CN=\ #1 \<x\>\ ,O=Agents\, Inc.,C=NL";
        let expected = [
            "agent@example.com",
            "agent.example",
            "spiffe://example/agent",
            subject,
        ];
        assert_eq!(names(params), expected);
    }

    #[test]
    fn certificate_may_have_no_names() {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        assert_eq!(names(params), Vec::<String>::new());
        assert_eq!(certificate_names(b"nothing"), None);
    }
}
