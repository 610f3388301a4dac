use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::{Machines, set_up};
use crate::cli::process::Running;

/// Lets a node join a server with this chain and key. Returns what the server has received, and what
/// the node has said.
fn join_at(machines: &Machines, chain: &[&PathBuf], key: &PathBuf) -> (String, String) {
    let provider = Arc::new(default_provider());
    let chain = chain.iter().map(CertificateDer::from_pem_file);
    let key = PrivateKeyDer::from_pem_file(key).unwrap();
    let key = provider.key_provider.load_private_key(key).unwrap();
    let certified = CertifiedKey::new(chain.map(Result::unwrap).collect(), key);
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));

    let listener = TcpListener::bind(machines.addr(1)).unwrap();
    let join = Running::start(machines.join(2, &machines.token(&[])));
    let connection = ServerConnection::new(Arc::new(config)).unwrap();
    let stream = StreamOwned::new(connection, listener.accept().unwrap().0);
    let mut received = String::new();
    // This fails if the node ends the handshake.
    let _ = BufReader::new(stream).read_line(&mut received);
    (received, join.end().1)
}

#[test]
fn only_the_holder_of_the_authoritys_key_sees_the_secret() {
    let machines = Machines::new();
    set_up(machines.on(1, &["init"]));
    set_up(machines.on(3, &["init"]));
    let [ca, ca_key, member, member_key] =
        &["ca.pem", "ca-key.pem", "node.pem", "node-key.pem"].map(|name| machines.tls(1, name));
    let [other, other_key] = &["ca.pem", "ca-key.pem"].map(|name| machines.tls(3, name));
    for (chain, key) in [
        (&[other][..], other_key),
        (&[member, ca], member_key),
        (&[ca], member_key),
    ] {
        let (received, said) = join_at(&machines, chain, key);
        assert_eq!(received, "", "{chain:?}");
        assert!(said.contains("the token was not sent"), "{said}");
    }
    let (received, said) = join_at(&machines, &[ca], ca_key);
    assert!(received.contains("secret"), "{received}");
    assert!(said.contains("run the command again"), "{said}");
}
