//! Reads the settings of a node from a TOML file, the environment and flags, and checks
//! them. Nothing starts here: `tidings run` and `tidings config check` both use the result.
//!
//! A setting is a field of a `Config`. Its key and its variable follow from the field's
//! name. A flag for it is one more field, in [`SettingsArgs`]. Settings in a table, such as
//! `gossip.interval`, have no flags.
//!
//! People write values in many ways. `convert` normalises them in the same way for all
//! sources, or reports why it cannot.

mod convert;
pub(crate) mod environment;
pub(crate) mod file;
pub(crate) mod host_names;
pub(crate) mod known;
mod layer;
mod open_telemetry;
pub(crate) mod pasted;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::anyhow;
use clap::Args;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};
use tidings::Identity;
use tidings::config::ConfigError;
use tidings_servers::log::with_cause;
use tidings_servers::{Config, gateway};

use convert::convert;
use layer::{Layer, merge};

/// The flags that configure a node. Except for `config`, a field has the name of its setting.
#[derive(Debug, Clone, Default, Args, Serialize)]
pub(crate) struct SettingsArgs {
    /// A TOML file with settings; `tidings config check` prints all settings
    #[arg(
        long,
        value_name = "FILE",
        env = "TIDINGS_CONFIG",
        hide_env_values = true
    )]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,
    /// The node's name, unique in the cluster
    /// [default: the name in its certificate, or else `node`]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The cluster's name [default: the name in the certificate, or else `tidings`]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// The UDP address for other nodes; a port alone stands
    /// for all interfaces [default: 0.0.0.0:7946]
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// The address that the node announces to other nodes
    /// [default: that of --listen, or of the route to the seeds]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// A node through which to find the cluster, by address or DNS name; may be repeated
    #[arg(long = "seed", value_name = "HOST:PORT")]
    seeds: Vec<String>,
    /// The address for clients, or `none`; a port alone
    /// stands for this machine only [default: 127.0.0.1:4222]
    #[arg(long, value_name = "ADDR")]
    client: Option<String>,
    /// The address for HTTP, or `none`; a port alone
    /// stands for this machine only [default: 127.0.0.1:8222]
    #[arg(long, value_name = "ADDR")]
    http: Option<String>,
    /// Clients that a node without identities admits besides its own user and root: user:NAME, group:NAME, an IP
    /// address, a network or `everybody`; may be repeated
    #[arg(long, value_name = "WHO")]
    admit: Vec<String>,
    /// Refuse HTTP requests for public host names that `http_hosts` does not list, also from programs
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    http_strict_hosts: bool,
    /// The directory with ca.pem, node.pem and node-key.pem, and
    /// optionally revoked.list; without it the node runs alone
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<String>,
    /// The directory for jobs and other data that must survive a restart, or `none` to keep them in memory
    /// [default: one for this node in ~/.local/state/tidings]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
}

/// The result of reading all sources.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The configuration, already checked.
    pub(crate) config: Config,
    /// Whether `data_dir` is [`NO_DATA_DIR`]. `config` has no directory then, as if the setting were missing.
    pub(crate) is_in_memory: bool,
    /// The node's identity, if the configuration names a TLS directory.
    pub(crate) identity: Option<Identity>,
    /// Variables that begin with `TIDINGS_` and set nothing, each with the one that was
    /// probably meant. They are not an error, because other programs may use such names.
    pub(crate) unknown_variables: Vec<String>,
    /// Why the name in `advertise` has no address now. `config` lacks the setting then.
    pub(crate) unresolved: Option<anyhow::Error>,
}

/// The name of the settings file in a node's directory.
pub(crate) const SETTINGS: &str = "tidings.toml";
/// The value of `data_dir` for a node that keeps its data in memory.
pub(crate) const NO_DATA_DIR: &str = "none";
/// Advice for a configuration with seeds but without certificates.
const MAKE_CERTIFICATES: &str = "make some with `tidings tls ca create` and `tidings tls cert \
                                 create`, and name their directory as tls_dir";

impl SettingsArgs {
    /// Reads the settings from all sources. The environment wins over the file, and
    /// these flags win over both. Settings that no source has keep their defaults.
    pub(crate) fn load(&self) -> anyhow::Result<Settings> {
        self.load_with(std::env::vars_os().collect())
    }

    /// Returns the configuration that one source gives, without the environment.
    pub(crate) fn load_alone(&self) -> anyhow::Result<Config> {
        Ok(self.load_with(BTreeMap::new())?.config)
    }

    /// Returns the arguments with only these four flags.
    pub(crate) fn of_addresses([listen, advertise, client, http]: [Option<String>; 4]) -> Self {
        Self {
            listen,
            advertise,
            client,
            http,
            ..Self::default()
        }
    }

    /// Returns the arguments with only `--config`.
    pub(crate) fn of_file(path: PathBuf) -> Self {
        Self {
            config: Some(path),
            ..Self::default()
        }
    }

    fn load_with(&self, environment: BTreeMap<OsString, OsString>) -> anyhow::Result<Settings> {
        let (variables, unknown_variables) = environment::read(environment.clone())?;
        let file = self.config.as_deref().map(file::read).transpose()?;
        let (file, access, token_keys) = match file {
            Some((layer, access, keys)) => (Some(layer), access, keys),
            None => Default::default(),
        };
        let layers = file.into_iter().chain(variables).chain(self.flags()?);
        let mut layers: Vec<_> = layers.collect();
        layers.splice(..0, open_telemetry::read(&environment, &layers));
        let unresolved = host_names::resolve(&mut layers, host_names::system_lookup)?;
        let (mut config, identity) = combine(layers)?;
        config.access = access;
        config.keys = token_keys;
        let unwanted = config
            .node
            .data_dir
            .take_if(|dir| dir.as_os_str() == NO_DATA_DIR);
        Ok(Settings {
            config,
            is_in_memory: unwanted.is_some(),
            identity,
            unknown_variables,
            unresolved,
        })
    }

    /// Returns the given flags, each in a layer of its own.
    fn flags(&self) -> anyhow::Result<Vec<Layer>> {
        let given = serde_json::to_value(self)?;
        let layer = |arg: &clap::Arg| {
            let (flag, key) = (arg.get_long()?, arg.get_id().as_str());
            let value = given.get(key).filter(|value| !value.is_null())?;
            Some(Layer::single(format!("flag --{flag}"), key, value.clone()))
        };
        let command = Self::augment_args(clap::Command::default());
        Ok(command.get_arguments().filter_map(layer).collect())
    }
}

/// Combines the layers one at a time, so that an error names the layer that
/// caused it. An invalid value is ignored if a later layer replaces it.
fn combine(layers: Vec<Layer>) -> anyhow::Result<(Config, Option<Identity>)> {
    let mut merged = known::defaults();
    let (mut result, mut from) = (evaluate(&merged), "the defaults".to_owned());
    for Layer { source, values } in layers {
        merge(&mut merged, &values);
        let now = evaluate(&merged);
        if now.as_ref().err() != result.as_ref().err() {
            from = source;
        }
        result = now;
    }
    result.map_err(|problem| anyhow!("in {from}: {problem}"))
}

/// Builds and checks the configuration from merged values, and loads its identity. `tidings run`
/// and `tidings config check` share this function, so they accept the same settings.
fn evaluate(merged: &Json) -> Result<(Config, Option<Identity>), String> {
    let config = deserialize(merged)?;
    let identity = config.tls_dir.as_deref().map(Identity::load_despite_damage);
    let identity = identity
        .transpose()
        .map_err(|error| format!("tls_dir: {}", with_cause(&error)))?;
    gateway::check_tls(&config.gateway).map_err(|error| with_cause(&error))?;
    config
        .check(identity.as_ref())
        .map_err(|error| match error {
            ConfigError::NoCertificates => format!("{error}; {MAKE_CERTIFICATES}"),
            error => error.to_string(),
        })?;
    Ok((config, identity))
}

/// Builds the configuration. The flattened parts of [`Config`] are read on
/// their own: through Serde's `flatten`, errors would not name the key.
fn deserialize(merged: &Json) -> Result<Config, String> {
    fn part<T: DeserializeOwned>(values: &Json) -> Result<T, String> {
        let read = serde_path_to_error::deserialize(values);
        read.map_err(|error| format!("{}: {}", error.path(), error.inner()))
    }
    let values = convert("", merged, &known::defaults())?;
    let of_node = serde_json::to_value(tidings::Config::default()).unwrap_or_default();
    let values = values.as_object().cloned().unwrap_or_default().into_iter();
    let (node, rest): (Map<_, _>, Map<_, _>) =
        values.partition(|(key, _)| of_node.get(key).is_some());
    let rest = rest.into();
    let (node, http_server) = (part(&node.into())?, part(&rest)?);
    let config: Config = part(&rest)?;
    Ok(Config {
        node,
        http_server,
        ..config
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Duration;

    use tidings::config::{Net, Seed, SystemNet};
    use tidings::identity::{Authority, ClusterName, Validity};

    use clap::Parser;
    use proptest::{collection, prelude::*, sample};
    use tidings_servers::Sidecar;
    use tokio::runtime::Builder;

    use super::*;

    /// A command with the flags of `tidings run`.
    #[derive(Parser)]
    struct TestCommand {
        #[command(flatten)]
        settings: SettingsArgs,
    }

    struct Given {
        command_line: Vec<String>,
        environment: BTreeMap<OsString, OsString>,
        file: tempfile::NamedTempFile,
        _certificates: Option<tempfile::TempDir>,
    }

    fn given(file: &str, environment: &[(&str, &str)]) -> Given {
        let mut kept = tempfile::NamedTempFile::new().unwrap();
        kept.write_all(file.as_bytes()).unwrap();
        let owned = |(name, value): &(&str, &str)| (name.into(), value.into());
        let given = Given {
            command_line: vec!["run".to_owned()],
            environment: environment.iter().map(owned).collect(),
            file: kept,
            _certificates: None,
        };
        let path = given.path();
        given.flag("--config", &path)
    }

    impl Given {
        fn path(&self) -> String {
            self.file.path().display().to_string()
        }

        fn flag(mut self, flag: &str, value: &str) -> Self {
            self.command_line.extend([flag, value].map(str::to_owned));
            self
        }

        /// Adds the certificates of node `n1`. Seeds are an error without them.
        fn certified(mut self) -> Self {
            let (now, hour) = (SystemNet.unix_time(), Duration::from_secs(3600));
            let validity = Validity::starting(now, hour).unwrap();
            let authority = Authority::create(&"file".parse().unwrap(), validity).unwrap();
            let node = authority.issue(&"n1".parse().unwrap(), validity).unwrap();
            let directory = tempfile::tempdir().unwrap();
            for (file, text) in [
                ("ca.pem", authority.certificate_pem()),
                ("node.pem", &node.certificate_pem),
                ("node-key.pem", &node.key_pem),
            ] {
                std::fs::write(directory.path().join(file), text).unwrap();
            }
            let path = directory.path().display().to_string();
            self._certificates = Some(directory);
            self.flag("--tls-dir", &path)
        }

        fn load(&self) -> anyhow::Result<Settings> {
            let command = TestCommand::parse_from(&self.command_line);
            command.settings.load_with(self.environment.clone())
        }

        fn config(&self) -> Config {
            self.load().unwrap().config
        }

        /// Returns the error text, with `FILE` in place of the file's path.
        fn error(&self) -> String {
            let error = self.load().unwrap_err().to_string();
            error.replace(&self.path(), "FILE")
        }
    }

    #[test]
    fn without_any_source_there_are_the_defaults() {
        let settings = SettingsArgs::default().load_with(BTreeMap::new());
        assert_eq!(settings.unwrap().config, Config::default());
    }

    #[test]
    fn flags_win_over_environment_over_file_over_defaults() {
        let file = "listen = '127.0.0.1:1'\nadvertise = '127.0.0.1:1'\ncluster = 'file'\n\
                    gossip.interval = '300ms'\nseeds = ['a:1']\n";
        let environment = [
            ("TIDINGS_LISTEN", "127.0.0.1:2"),
            ("TIDINGS_ADVERTISE", "127.0.0.1:2"),
            ("TIDINGS_GOSSIP__INTERVAL", "500ms"),
            ("TIDINGS_LIMITS__SESSIONS_MAX", "7"),
            ("TIDINGS_SEEDS", "b:2, c:3"),
        ];
        let config = given(file, &environment)
            .flag("--listen", "127.0.0.1:3")
            .certified()
            .config();
        assert_eq!(config.node.listen.port(), 3, "the flag wins");
        assert_eq!(
            config.node.advertise.unwrap().port(),
            2,
            "the environment wins over the file"
        );
        assert_eq!(
            config.node.gossip.interval.get(),
            Duration::from_millis(500)
        );
        assert_eq!(config.node.limits.sessions_max.get(), 7);
        assert_eq!(
            config
                .node
                .seeds
                .iter()
                .map(Seed::as_str)
                .collect::<Vec<_>>(),
            ["b:2", "c:3"],
            "lists replace one another"
        );
        assert_eq!(
            config.node.cluster.as_ref().map(ClusterName::as_str),
            Some("file"),
            "the file wins over the defaults"
        );
        assert_eq!(
            config.node.gossip.coalesce,
            Config::default().node.gossip.coalesce
        );
    }

    #[test]
    fn none_closes_a_gateway_in_every_source() {
        let config = given("client = 'none'", &[("TIDINGS_HTTP", "none")]).config();
        assert_eq!((config.client, config.http), (None, None));
        let config = given("client = 'none'", &[("TIDINGS_CLIENT", "127.0.0.1:0")])
            .flag("--http", "none")
            .config();
        assert_eq!(
            (config.client.map(|addr| addr.port()), config.http),
            (Some(0), None)
        );
    }

    #[test]
    fn a_bound_of_the_mailbox_does_not_change_what_happens_when_it_is_reached() {
        let mailbox = |file| given(file, &[]).config().gateway.mailbox;
        let default = Config::default().gateway.mailbox;
        let given = mailbox("gateway.mailbox.messages_max = 10");
        assert_eq!(given.messages_max.get(), 10);
        assert_eq!(given.overflow, default.overflow);
        assert_eq!(given.bytes_max, default.bytes_max);
        let given = mailbox("gateway.mailbox.overflow = 'drop-oldest'");
        assert_eq!(given.messages_max, default.messages_max);
        assert_ne!(given.overflow, default.overflow);
    }

    #[test]
    fn printed_settings_parse_back_to_the_same() {
        let file = "client = 'none'\nname = 'n1'\nseeds = ['a:1']\nlinks.lanes = 2\n\
                    gateway.mailbox.overflow = 'drop-oldest'";
        let first = given(&format!("listen = '127.0.0.1:1'\n{file}"), &[]).certified();
        let config = first.config();
        let printed = toml::Table::try_from(&config).unwrap().to_string();
        assert_eq!(given(&printed, &[]).config(), config, "{printed}");
    }

    #[test]
    fn client_listeners_can_be_configured_from_every_source() {
        let file = "gateway.unix = '/run/tidings.sock'\ngateway.unix_mode = '660'\n\
                    [gateway.tls]\nhandshake_first = true";
        let environment = [
            ("TIDINGS_GATEWAY__WEBSOCKET", "127.0.0.1:0"),
            (
                "TIDINGS_GATEWAY__ORIGINS",
                "https://a.example, https://b.example",
            ),
            ("TIDINGS_GATEWAY__TLS__VERIFY", "false"),
        ];
        let gateway = given(file, &environment).config().gateway;
        assert_eq!(gateway.unix, Some("/run/tidings.sock".into()));
        assert_eq!(gateway.unix_mode.bits(), 0o660);
        assert_eq!(gateway.websocket.map(|addr| addr.port()), Some(0));
        assert_eq!(gateway.origins, ["https://a.example", "https://b.example"]);
        assert!(gateway.tls.handshake_first && !gateway.tls.verify);
        let error = given("gateway.unix_mode = 'rw'", &[]).error();
        assert!(error.starts_with("in FILE: gateway.unix_mode: "), "{error}");
        let error = given("", &[("TIDINGS_GATEWAY__TLS__CERT", "c.pem")]).error();
        let start =
            "in environment variable TIDINGS_GATEWAY__TLS__CERT: gateway.tls.key: is missing";
        assert!(error.starts_with(start), "{error}");
    }

    #[test]
    fn an_error_names_the_file_and_the_key() {
        let error = |file| given(file, &[]).error();
        let unknown = error("[gossip]\nintervall = '1s'");
        assert!(
            unknown.starts_with(
                "in FILE: gossip.intervall: unknown key; did you mean gossip.interval"
            ),
            "{unknown}"
        );
        let wrong = error("gossip.interval = 'soon'");
        assert!(wrong.starts_with("in FILE: gossip.interval: "), "{wrong}");
        let wrong = error("[links]\nlanes = 'many'");
        assert!(wrong.starts_with("in FILE: links.lanes: "), "{wrong}");
        let bounds = error("gossip.buckets = 0");
        assert_eq!(bounds, "in FILE: gossip.buckets: 0 is not within 1 to 1024");
        let syntax = error("name = 'n1'\nlisten = \n");
        assert!(syntax.starts_with("in FILE line 2: "), "{syntax}");
        assert!(!syntax.contains('\n'), "one line: {syntax}");
    }

    #[test]
    fn an_error_names_the_variable_and_the_key() {
        let error = |name, value| given("", &[(name, value)]).error();
        let wrong = error("TIDINGS_LISTEN", "here");
        let start = "in environment variable TIDINGS_LISTEN: listen: ";
        assert!(wrong.starts_with(start), "{wrong}");
        let bounds = error("TIDINGS_LINKS__LANES", "0");
        let start = "in environment variable TIDINGS_LINKS__LANES: links.lanes: 0 is not";
        assert!(bounds.starts_with(start), "{bounds}");
    }

    #[test]
    fn an_error_names_the_flag_and_the_key() {
        let wrong = given("", &[]).flag("--name", "No.1").error();
        assert!(
            wrong.starts_with("in flag --name: name: 'N' is not allowed in a name"),
            "{wrong}"
        );
    }

    #[test]
    fn the_source_that_brought_a_bad_value_is_named_not_the_last_one() {
        let error = given("gossip.buckets = 0", &[("TIDINGS_NAME", "n1")]).error();
        assert!(error.starts_with("in FILE: gossip.buckets: 0"), "{error}");
        let error = given("gossip.buckets = 0", &[("TIDINGS_GOSSIP__BUCKETS", "2000")]).error();
        let start = "in environment variable TIDINGS_GOSSIP__BUCKETS: gossip.buckets: 2000";
        assert!(error.starts_with(start), "{error}");
    }

    #[test]
    fn a_bad_value_that_a_stronger_source_replaces_does_no_harm() {
        let config = given("gossip.buckets = 0", &[("TIDINGS_GOSSIP__BUCKETS", "8")]).config();
        assert_eq!(config.node.gossip.buckets.get(), 8);
    }

    /// Returns the variable name of every setting that
    /// is a number or a time, and whether it is a time.
    fn numbers_and_times() -> Vec<(String, bool)> {
        fn collect(name: &str, value: &Json, found: &mut Vec<(String, bool)>) {
            let is_time = |text: &str| tidings::config::parse_duration(text).is_ok();
            match value {
                Json::Object(fields) => {
                    for (field, value) in fields {
                        let separator = if name.ends_with('_') { "" } else { "__" };
                        let name = format!("{name}{separator}{}", field.to_uppercase());
                        collect(&name, value, found);
                    }
                }
                Json::Number(_) => found.push((name.to_owned(), false)),
                Json::String(text) if is_time(text) => found.push((name.to_owned(), true)),
                _ => {}
            }
        }
        let mut found = Vec::new();
        let all = serde_json::to_value(Config::default()).unwrap();
        collect("TIDINGS_", &all, &mut found);
        assert!(found.len() > 30, "{found:?}");
        found
    }

    /// A few variables with values near the bounds of settings, some of them invalid.
    fn random_variables() -> impl Strategy<Value = BTreeMap<String, String>> {
        const NUMBERS: [&str; 13] = [
            "0",
            "1",
            "2",
            "16",
            "17",
            "100",
            "1000",
            "1025",
            "48000",
            "65536",
            "1048576",
            "33554432",
            "4294967297",
        ];
        const TIMES: [&str; 12] = [
            "0ms", "1us", "1ms", "5ms", "10ms", "100ms", "1s", "3s", "1m", "8m", "3h", "30days",
        ];
        let one = (sample::select(numbers_and_times()), 0..1_000_usize);
        let one = one.prop_map(|((name, is_time), choice)| {
            let values: &[&str] = if is_time { &TIMES } else { &NUMBERS };
            (name, values[choice % values.len()].to_owned())
        });
        collection::vec(one, 0..4).prop_map(|pairs| pairs.into_iter().collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn sidecar_starts_with_every_config_that_the_check_accepts(variables in random_variables()) {
            let mut given = given("listen = '127.0.0.1:0'", &[])
                .flag("--client", "127.0.0.1:0")
                .flag("--http", "127.0.0.1:0")
                .certified();
            let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
            given.environment = environment.collect();
            let Settings { config, identity, unknown_variables, .. } = match given.load() {
                Ok(settings) => settings,
                Err(error) => {
                    let told = error.to_string();
                    prop_assert!(variables.keys().any(|name| told.contains(name)), "{told}");
                    return Ok(());
                }
            };
            prop_assert!(unknown_variables.is_empty(), "{unknown_variables:?}");
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let started = Sidecar::start(config, identity).await;
                let sidecar = started.map_err(|error| {
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    TestCaseError::fail(format!("{error}: {cause:?}"))
                })?;
                sidecar.node().token().cancel();
                Ok::<_, TestCaseError>(())
            })?;
        }
    }

    #[test]
    fn unknown_environment_variables_are_reported() {
        let environment = [("TIDINGS_COLOUR", "blue"), ("TIDINGS_LOG", "debug")];
        let settings = given("", &environment).load().unwrap();
        assert_eq!(settings.unknown_variables, ["TIDINGS_COLOUR"]);
        assert_eq!(settings.config, Config::default());
    }

    #[test]
    fn empty_variables_set_nothing() {
        let file = "name = 'n1'\nclient = 'none'\nhttp_hosts = ['a']";
        let environment = [
            ("TIDINGS_ADVERTISE", ""),
            ("TIDINGS_CLIENT", " "),
            ("TIDINGS_GOSSIP__INTERVAL", ""),
            ("TIDINGS_HTTP_HOSTS", "\"\""),
            ("TIDINGS_NAME", ""),
        ];
        assert_eq!(
            given(file, &environment).config(),
            given(file, &[]).config()
        );
    }

    #[test]
    fn every_source_understands_values_in_the_same_way() {
        let expected = given("http_hosts = ['a', 'b']\nhttp = '127.0.0.1:80'", &[]).config();
        let file = given("http_hosts = 'a, b'\nhttp = 80", &[]);
        assert_eq!(file.config(), expected);
        let environment = [
            ("TIDINGS_HTTP_HOSTS", "'a, b'"),
            ("TIDINGS_HTTP", "\"http://LOCALHOST:80/\""),
        ];
        assert_eq!(given("", &environment).config(), expected);
        let flag = given("http_hosts = ['a,b']", &[]).flag("--http", ":80");
        assert_eq!(flag.config(), expected);

        let seeds = |given: Given| {
            let config = given
                .certified()
                .flag("--advertise", "127.0.0.1:1")
                .config();
            config.node.seeds
        };
        let expected = seeds(given("seeds = ['n1:7946', 'n2:1']", &[]));
        assert_eq!(seeds(given("seeds = 'n1, N2:1'", &[])), expected);
        assert_eq!(seeds(given("", &[("TIDINGS_SEEDS", "n1,n2:1")])), expected);
        assert_eq!(seeds(given("", &[]).flag("--seed", "n1,n2:1")), expected);
    }

    #[test]
    fn an_unknown_key_or_word_comes_with_what_was_meant() {
        for (file, meant) in [
            ("CLIENT = 'none'", "did you mean client"),
            ("http-hosts = []", "did you mean http_hosts"),
            ("identitys = []", "did you mean identities"),
            ("gateway.mailbox.overflow = 'drop_oldest'", "`drop-oldest`"),
            ("[gossip]\nclient = 'none'", "did you mean client"),
            ("gossip.drain = 'x'", "did you mean drain"),
            ("links.colour = 1", "the keys here are "),
        ] {
            let told = given(file, &[]).error();
            assert!(told.contains(meant), "{told}");
        }
    }

    #[test]
    fn a_time_needs_a_unit() {
        for time in ["250", "'250'", "true"] {
            let told = given(&format!("gossip.interval = {time}"), &[]).error();
            assert!(told.contains("is not a time, such as 250ms"), "{told}");
        }
    }
}
