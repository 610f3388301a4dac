use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use secrecy::{ExposeSecret, SecretString};
use tidings::config::{Net, PORT, Proxy, SystemNet};
use tidings::gateway::TcpPath;
use tidings::monitoring::Verdict;
use tidings::{Identity, NodeId};
use tidings_servers::address::{Address, AddressRules};
use tidings_servers::join::{self, NodeKey, Refusal, Request, RequestError, Token, Welcome};
use tidings_servers::tls::files::{self, CA, NODE, NODE_KEY, PRIVATE, PUBLIC, REVOKED};
use tokio::net::lookup_host;

use super::membership::{Trial, await_peer};
use super::node_args::{NodeArgs, TOKEN_VARIABLE};
use super::place::Place;
use super::settings_file;
use crate::cli::output;

/// Make this machine a node of a cluster, with the line that `tidings init` or `tidings token` prints
///
/// The command makes a key, gets its certificate, writes the settings and starts the node: as a
/// service for root with the package installed, or else in the foreground. A node of `tidings start`
/// restarts in the background, with its jobs.
///
/// A second run replaces an expired or revoked certificate, adds the address to the seeds if none of
/// them leads to the cluster, and starts the node.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// A node of the cluster, or a load balancer in front of the nodes; the port is 7946 unless given
    #[arg(value_name = "HOST:PORT")]
    issuer: String,
    /// The token, which is required
    #[arg(long, value_name = "TOKEN", env = TOKEN_VARIABLE, hide_env_values = true)]
    token: Option<SecretString>,
    /// An HTTP proxy for a network that allows no other connections to the outside, as in
    /// `http://user:password@proxy.example:3128`; the node keeps it as the setting `links.proxy`.
    /// Without it, `HTTPS_PROXY` is used if no direct connection works
    #[arg(
        long,
        value_name = "URL",
        env = "TIDINGS_LINKS__PROXY",
        hide_env_values = true
    )]
    proxy: Option<SecretString>,
    #[command(flatten)]
    node: NodeArgs,
}

impl JoinArgs {
    /// Returns the URL of the proxy that the user has named, and the proxy to use.
    fn proxy(&self) -> anyhow::Result<(Option<String>, Option<Proxy>)> {
        let url = self.proxy.as_ref().map(ExposeSecret::expose_secret);
        let named = url.map(str::parse).transpose().context("--proxy")?;
        let warn = |error: &_| {
            output::write_stderr(format_args!("warning: ignoring HTTPS_PROXY: {error}"));
        };
        let proxy = named.or_else(|| Proxy::from_environment().inspect_err(warn).ok()?);
        Ok((url.map(str::to_owned), proxy))
    }
}

pub(crate) async fn join(args: &JoinArgs) -> anyhow::Result<()> {
    let token = args.token.as_ref().map(ExposeSecret::expose_secret);
    let token =
        token.context("--token is missing; `tidings token` on the first node prints one")?;
    let token: Token = token.parse()?;
    let issuer = Address::parse(&args.issuer, &ISSUER)?;
    let place = Place::find(args.node.dir.as_deref())?;
    let present = place.identity()?;
    let had_settings = place.settings.exists();
    let passed = examine(args, &issuer, &token, &place, present.as_ref()).await?;
    args.node.warn_if_ignored(&place);
    let (identity, state) = match present {
        Some(present) if passed.is_some() => (present, "was set up before"),
        present => {
            let joined = enrol(args, &issuer, &token, &place, present.as_ref()).await;
            let joined = joined.with_context(|| format!("cannot join {issuer}"))?;
            (joined, "is set up")
        }
    };
    settings_file::adopt_data(&place, &identity)?;
    let has_new_seeds = match passed {
        Some(trial) => trial.repair_seeds(&place)?,
        None if had_settings => Trial::run(&place, &issuer).await?.repair_seeds(&place)?,
        None => false,
    };
    let dir = place.dir.display();
    let (node, cluster) = (identity.name(), identity.cluster());
    output::write_stderr(format_args!(
        "Node `{node}` of cluster `{cluster}` {state} in {dir}."
    ));
    args.node.start(&place, has_new_seeds)?;
    if place.is_running() {
        await_peer(&place).await?;
    }
    Ok(())
}

/// Returns the trial of the present certificate if the node keeps it, and `None` if the node must
/// enrol. Fails if the files belong to another cluster or another node.
async fn examine(
    args: &JoinArgs,
    issuer: &Address,
    token: &Token,
    place: &Place,
    present: Option<&Identity>,
) -> anyhow::Result<Option<Trial>> {
    let Ok(ca) = fs::read(place.tls.join(CA)) else {
        return Ok(None);
    };
    let has_missed_rotation = async || {
        let (_, proxy) = args.proxy()?;
        anyhow::Ok(join::has_replaced(proxy.as_ref(), issuer, token, &ca).await?)
    };
    if !token.is_of(&ca) {
        let other = format!("{} holds a node of another cluster", place.dir.display());
        let unsure = || format!("{other}, or of an earlier authority; cannot ask {issuer} which");
        ensure!(
            has_missed_rotation().await.with_context(unsure)?,
            "{other}; run `{}` and join again, or choose another --dir",
            place.command("leave")
        );
    }
    let Some(present) = present else {
        return Ok(None);
    };
    args.node.check_is(present, place)?;
    let has_expired = present.validity().is_over(SystemNet.unix_time());
    if has_expired || !token.is_of(&ca) || !place.settings.exists() {
        return Ok(None);
    }
    let trial = Trial::run(place, issuer).await?;
    let is_refused = match trial.verdict() {
        Verdict::Revoked => true,
        Verdict::Foreign => has_missed_rotation().await.unwrap_or(false),
        _ => false,
    };
    if is_refused {
        output::write_stderr("The cluster refuses the node's certificate, so it needs a new one.");
    }
    Ok((!is_refused).then_some(trial))
}

/// Gets a certificate and writes the files. The certificate comes last: it marks the node as set up.
async fn enrol(
    args: &JoinArgs,
    issuer: &Address,
    token: &Token,
    place: &Place,
    present: Option<&Identity>,
) -> anyhow::Result<Identity> {
    let (proxy, parsed) = args.proxy()?;
    let args = &args.node;
    let (name, is_chosen) = match present {
        Some(present) => (present.name().clone(), true),
        None => (args.name()?, args.node.is_some()),
    };
    let (_, mut settings) = args.settings(place, false)?;
    place.prepare()?;
    let ask = async |key| {
        let request = Request::new(token, key, name.clone(), is_chosen);
        join::request(parsed.as_ref(), issuer, token, &request).await
    };
    let (welcome, path) = ask_with_fitting_key(place, &name, ask).await?;
    // A service does not get the variables of this shell.
    let needed = path.proxy.filter(|_| place.is_of_service());
    if let Some(url) = proxy.or_else(|| Some(needed?.url_with_password())) {
        let links = toml::Table::from_iter([("proxy".into(), url.into())]);
        settings.insert("links".into(), links.into());
    }
    let mut addrs = [&[path.addr], &welcome.seeds[..]].concat();
    addrs.retain(|addr| !addr.ip().is_unspecified());
    // A load balancer may pass only TCP although the nodes themselves answer.
    addrs.truncate(2);
    if !join::any_answers_over_udp(&addrs, Duration::from_secs(2)).await {
        output::write_stderr(format_args!(
            "{issuer} does not answer over UDP, so the node falls back to TCP, which is slower."
        ));
    }

    // The addresses behind a name may change. A peer that has started offline advertises loopback.
    let mut lasting = addrs.clone();
    lasting.retain(|addr| !addr.ip().is_loopback() || path.addr.ip().is_loopback());
    if issuer.host.parse::<IpAddr>().is_err() && !path.addr.ip().is_unspecified() {
        let resolved = lookup_host(issuer.host_and_port())
            .await
            .into_iter()
            .flatten();
        let resolved: Vec<_> = resolved.chain([path.addr]).collect();
        lasting.retain(|addr| !resolved.contains(addr));
    }
    let mut seeds = vec![issuer.host_and_port()];
    for seed in lasting.iter().map(SocketAddr::to_string) {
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
    settings_file::write(place, settings)?;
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

/// Asks with the node's key. A revoked key gives way to a new one. A machine that returns after
/// `tidings leave` takes its former key back, because its name still belongs to that key.
async fn ask_with_fitting_key(
    place: &Place,
    name: &NodeId,
    ask: impl AsyncFn(NodeKey) -> Result<(Welcome, TcpPath), RequestError>,
) -> anyhow::Result<(Welcome, TcpPath)> {
    let own_key = || {
        let key = NodeKey::read_or_create(&place.tls)?;
        place.hand_over().map(|()| key)
    };
    let answer = ask(own_key()?).await;
    let name = match &answer {
        Err(RequestError::Refused(Refusal::RevokedKey)) => {
            for file in [NODE, NODE_KEY] {
                files::remove(&place.tls.join(file)).context("cannot remove the revoked key")?;
            }
            return Ok(ask(own_key()?).await?);
        }
        _ if place.tls.join(NODE).exists() => return Ok(answer?),
        Err(RequestError::Refused(Refusal::Taken(name))) => name,
        Err(RequestError::Refused(Refusal::UsedUp)) => name,
        _ => return Ok(answer?),
    };
    for tls in place.former_tls_dirs() {
        if Identity::load_despite_damage(&tls).is_ok_and(|former| former.name() == name)
            && let Ok(key) = NodeKey::read_or_create(&tls)
            && let Ok(welcomed) = ask(key).await
        {
            let key = fs::read(tls.join(NODE_KEY))?;
            files::write(&place.tls, &[(NODE_KEY, &key, PRIVATE)], true)?;
            place.hand_over()?;
            return Ok(welcomed);
        }
    }
    Ok(answer?)
}

const ISSUER: AddressRules = AddressRules {
    schemes: &[],
    host: Some("127.0.0.1"),
    port: Some(PORT),
    is_server: false,
    example: "n1.example:7946",
};
