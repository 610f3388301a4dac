use std::collections::BTreeMap;
use std::ffi::OsString;

use anyhow::Context;
use serde_json::Value as Json;
use tidings_servers::address::unquoted;

use super::known::{defaults, find, similar};
use super::layer::Layer;

const PREFIX: &str = "TIDINGS_";

/// Variables that configure commands of this program, and not a node.
const OTHER_VARIABLES: [&str; 11] = [
    "TIDINGS_AGENT",
    "TIDINGS_BIN",
    "TIDINGS_CONFIG",
    "TIDINGS_HTTP_SERVER",
    "TIDINGS_JOIN_TOKEN",
    "TIDINGS_LOG",
    "TIDINGS_LOG_FORMAT",
    "TIDINGS_PASSWORD",
    "TIDINGS_SERVER",
    "TIDINGS_TOKEN",
    "TIDINGS_USER",
];

/// Returns the settings in the variables, and the variables that set nothing,
/// each with the variable that was probably meant.
///
/// # Errors
/// The value of a setting is not UTF-8.
pub(crate) fn read(
    environment: BTreeMap<OsString, OsString>,
) -> anyhow::Result<(Vec<Layer>, Vec<String>)> {
    let known = defaults();
    let (mut layers, mut unknown) = (Vec::new(), Vec::new());
    for (name, text) in environment {
        let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else {
            continue;
        };
        let key = key_of(name);
        if find(&known, &key).is_none_or(Json::is_object) {
            let text = text.to_string_lossy();
            let is_empty = unquoted(&text).is_empty();
            if !is_empty && !OTHER_VARIABLES.contains(&name) && !is_of_kubernetes(name, &text) {
                unknown.push(with_suggestion(name, &key, &known));
            }
            continue;
        }
        let source = format!("environment variable {name}");
        let text = text.to_str();
        let text = text.with_context(|| format!("in {source}: the value is not UTF-8"))?;
        layers.push(Layer::single(source, &key, text.into()));
    }
    Ok((layers, unknown))
}

/// Whether this variable holds a setting.
pub(crate) fn is_setting(name: &str) -> bool {
    name.starts_with(PREFIX) && find(&defaults(), &key_of(name)).is_some()
}

fn key_of(name: &str) -> String {
    name[PREFIX.len()..].to_lowercase().replace("__", ".")
}

/// Whether Kubernetes or Docker has set this variable for a service whose name begins with
/// `tidings`: `TIDINGS_SERVICE_HOST`, `TIDINGS_PORT=tcp://…`, `TIDINGS_PORT_4222_TCP_ADDR`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"].map(|scheme| value.starts_with(scheme));
    let parts = ["_SERVICE_HOST", "_SERVICE_PORT", "_TCP_", "_UDP_", "_SCTP_"];
    is_url.contains(&true) || parts.iter().any(|part| name.contains(part))
}

fn with_suggestion(name: &str, key: &str, known: &Json) -> String {
    let is_setting = |key: &String| find(known, key).is_some_and(|default| !default.is_object());
    match similar(key).into_iter().find(is_setting) {
        Some(key) => {
            let meant = key.to_uppercase().replace('.', "__");
            format!("{name} (did you mean {PREFIX}{meant}?)")
        }
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown(variables: &[(&str, &str)]) -> Vec<String> {
        let owned = |(name, value): &(&str, &str)| (name.into(), value.into());
        read(variables.iter().map(owned).collect()).unwrap().1
    }

    #[test]
    fn variables_of_kubernetes_cause_no_warnings() {
        let variables = [
            ("TIDINGS_PORT", "tcp://10.0.0.1:4222"),
            ("TIDINGS_PORT_4222_TCP", "tcp://10.0.0.1:4222"),
            ("TIDINGS_PORT_4222_TCP_ADDR", "10.0.0.1"),
            ("TIDINGS_PORT_4222_TCP_PORT", "4222"),
            ("TIDINGS_PORT_4222_TCP_PROTO", "tcp"),
            ("TIDINGS_PORT_7946_UDP_PROTO", "udp"),
            ("TIDINGS_SERVICE_HOST", "10.0.0.1"),
            ("TIDINGS_SERVICE_PORT", "4222"),
            ("TIDINGS_SERVICE_PORT_CLIENT", "4222"),
            ("TIDINGS_HTTP_SERVICE_HOST", "10.0.0.1"),
            ("TIDINGS_HTTP_PORT", "tcp://10.0.0.1:8222"),
        ];
        assert!(unknown(&variables).is_empty(), "{:?}", unknown(&variables));
    }

    #[test]
    fn an_unknown_variable_is_reported_with_the_one_that_was_meant() {
        let variables = [
            ("PATH", "/bin"),
            ("TIDINGS_COLOUR", "blue"),
            ("TIDINGS_EMPTY", ""),
            ("TIDINGS_GOSSIP_INTERVAL", "1s"),
            ("TIDINGS_PORT", "4222"),
            ("TIDINGS_SEED", "n1"),
        ];
        let expected = [
            "TIDINGS_COLOUR",
            "TIDINGS_GOSSIP_INTERVAL (did you mean TIDINGS_GOSSIP__INTERVAL?)",
            "TIDINGS_PORT",
            "TIDINGS_SEED (did you mean TIDINGS_SEEDS?)",
        ];
        assert_eq!(unknown(&variables), expected);
    }
}
