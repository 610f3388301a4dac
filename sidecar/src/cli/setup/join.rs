use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use clap::Args;
use tidings::Identity;
use tidings::config::{Net, PORT, Proxy, SystemNet};
use tidings_servers::address::{Address, AddressRules, unquoted};
use tidings_servers::join::{self, NodeKey, Request, Token};
use tidings_servers::tls::files::{self, CA, NODE, PUBLIC, REVOKED};

use super::node_args::{NodeArgs, TOKEN_VARIABLE};
use super::place::Place;
use crate::cli::output;

/// Make this machine a node of a cluster, with the line that `tidings init` or `tidings token` prints
///
/// The command makes a key, gets its certificate, writes the settings and starts the node: as a
/// service for root with the package installed, or else in the foreground. A second run only starts
/// the node.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// A node of the cluster, or a load balancer in front of the nodes; the port is 7946 unless given
    #[arg(value_name = "HOST:PORT")]
    issuer: String,
    /// The token, which is required
    #[arg(long, value_name = "TOKEN", env = TOKEN_VARIABLE, hide_env_values = true)]
    token: Option<String>,
    /// An HTTP proxy for a network that allows no other connections to the outside, as in
    /// `http://user:password@proxy.example:3128`; the node keeps it as the setting `links.proxy`.
    /// Without it, `HTTPS_PROXY` is used if no direct connection works.
    /// The former variable `TIDINGS_LINKS_PROXY` works too
    #[arg(
        long,
        value_name = "URL",
        env = "TIDINGS_LINKS__PROXY",
        hide_env_values = true
    )]
    proxy: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) async fn join(args: &JoinArgs) -> anyhow::Result<()> {
    let token = args.token.as_deref();
    let token =
        token.context("--token is missing; `tidings token` on the first node prints one")?;
    let token: Token = token.parse()?;
    let issuer = Address::parse(&args.issuer, &ISSUER)?;
    let place = Place::find(args.node.dir.as_deref())?;
    let (present, dir) = (place.identity()?, place.dir.display());
    ensure!(
        fs::read(place.tls.join(CA)).map_or(true, |ca| token.is_of(&ca)),
        "{dir} holds a node of another cluster; remove it, or choose another --dir"
    );
    if let Some(present) = &present {
        args.node.check_is(present, &place)?;
    }
    args.node.warn_if_ignored(&place);
    let is_complete = |identity: &Identity| {
        place.settings.exists() && !identity.validity().is_over(SystemNet.unix_time())
    };
    let (identity, state) = match present {
        Some(present) if is_complete(&present) => (present, "was set up before"),
        present => {
            let joined = enrol(args, &issuer, &token, &place, present.as_ref()).await;
            let joined = joined.with_context(|| format!("cannot join {issuer}"))?;
            (joined, "is set up")
        }
    };
    let (node, cluster) = (identity.name(), identity.cluster());
    output::write_stderr(format_args!(
        "Node `{node}` of cluster `{cluster}` {state} in {dir}."
    ));
    args.node.start(&place)
}

/// Gets a certificate and writes the files. The certificate comes last: it marks the node as set up.
async fn enrol(
    JoinArgs {
        node: args, proxy, ..
    }: &JoinArgs,
    issuer: &Address,
    token: &Token,
    place: &Place,
    present: Option<&Identity>,
) -> anyhow::Result<Identity> {
    let (name, is_chosen) = match present {
        Some(present) => (present.name().clone(), true),
        None => (args.name()?, args.node.is_some()),
    };
    let (_, mut settings) = args.settings(place, false)?;
    let former = std::env::var(FORMER_PROXY_VARIABLE).unwrap_or_default();
    let former = Some(unquoted(&former)).filter(|proxy| !proxy.is_empty());
    let proxy = proxy.as_deref().or(former);
    let parsed = proxy
        .map(str::parse::<Proxy>)
        .transpose()
        .context("--proxy")?;
    let parsed = parsed.or_else(|| {
        let warn = |error: &_| {
            output::write_stderr(format_args!("warning: ignoring HTTPS_PROXY: {error}"))
        };
        Proxy::from_environment().inspect_err(warn).ok()?
    });
    place.prepare()?;
    let key = NodeKey::read_or_create(&place.tls)?;
    place.hand_over()?;
    let request = Request::new(token, key, name, is_chosen);
    let (welcome, path) = join::request_with_path(parsed.as_ref(), issuer, token, &request).await?;
    // A service does not get the variables of this shell.
    let needed = path.proxy.filter(|_| place.is_of_service());
    if let Some(url) = proxy
        .map(str::to_owned)
        .or_else(|| Some(needed?.url_with_password()))
    {
        let links = toml::Table::from_iter([("proxy".into(), url.into())]);
        settings.insert("links".into(), links.into());
    }
    let mut addrs = [&[path.addr], &welcome.seeds[..]].concat();
    addrs.retain(|addr| !addr.ip().is_unspecified());
    // A load balancer may pass only TCP although the nodes themselves answer.
    let answers = async |index: usize| match addrs.get(index) {
        Some(addr) => join::answers_over_udp(*addr).await,
        None => false,
    };
    let has_udp = tokio::select! {
        true = answers(0) => true,
        true = answers(1) => true,
        else => false,
    };
    if !has_udp {
        output::write_stderr(format_args!(
            "{issuer} does not answer over UDP, so the node falls back to TCP, which is slower."
        ));
    }

    // The node announces its address on the route to the first seed that is an IP address.
    let mut seeds = vec![issuer.host_and_port()];
    for seed in addrs.iter().map(SocketAddr::to_string) {
        if !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    settings.insert("seeds".into(), seeds.into());
    if args.listen.is_none()
        && addrs.iter().all(|addr| addr.ip().is_loopback())
        && let Some(reached) = addrs.first()
    {
        let listen = SocketAddr::new(reached.ip(), PORT);
        settings.insert("listen".into(), listen.to_string().into());
    }
    place.write_settings(settings)?;
    join::enable_renewal(&place.tls)?;
    let mut files = vec![
        (CA, welcome.ca.as_bytes(), PUBLIC),
        (REVOKED, &welcome.revoked, PUBLIC),
        (NODE, welcome.certificate.as_bytes(), PUBLIC),
    ];
    files.retain(|(_, bytes, _)| !bytes.is_empty());
    files::write(&place.tls, &files, true)?;
    Ok(Identity::load(&place.tls)?)
}

/// The variable of `--proxy` in release 0.3.
const FORMER_PROXY_VARIABLE: &str = "TIDINGS_LINKS_PROXY";
const ISSUER: AddressRules = AddressRules {
    schemes: &[],
    host: Some("127.0.0.1"),
    port: Some(PORT),
    is_server: false,
    example: "n1.example:7946",
};
