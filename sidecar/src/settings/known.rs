use serde_json::Value as Json;
use tidings_servers::Config;

/// Returns all settings with their defaults, in the form of a settings file. A
/// default also shows the type of its setting. `null` is a text without a default.
pub(crate) fn defaults() -> Json {
    serde_json::to_value(Config::default()).unwrap_or_default()
}

/// Returns the default of a setting or table, if the key exists.
pub(crate) fn find<'a>(defaults: &'a Json, key: &str) -> Option<&'a Json> {
    key.split('.').try_fold(defaults, |at, part| at.get(part))
}

/// Returns the settings that were most likely meant by this unknown key, the likeliest first.
pub(crate) fn similar(unknown: &str) -> Vec<String> {
    let mut keys = Vec::new();
    collect_keys("", &defaults(), &mut keys);
    keys.extend(WITHOUT_DEFAULT.map(str::to_owned));
    let unknown = unknown.to_lowercase().replace('-', "_");
    let (table, name) = split(&unknown);
    let likeness = |key: &str| {
        let (other_table, other_name) = split(key);
        let alike = strsim::jaro_winkler(name, other_name);
        // The user may have chosen the wrong table, or written `table_name` for `table.name`.
        let in_table = if table == other_table { 0.01 } else { 0.0 };
        match table.is_empty() {
            true => (alike + in_table).max(strsim::jaro_winkler(name, key)),
            false => alike + in_table,
        }
    };
    let mut ranked: Vec<_> = keys.into_iter().map(|key| (likeness(&key), key)).collect();
    ranked.retain(|(likeness, _)| *likeness >= LIKENESS_MIN);
    ranked.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    let keys = ranked.into_iter().map(|(_, key)| key);
    keys.take(SUGGESTIONS_MAX).collect()
}

/// Describes an unknown key, whose table has the settings in `known`.
pub(crate) fn unknown_key<'a>(key: &str, known: impl Iterator<Item = &'a String>) -> String {
    let similar = similar(key);
    match similar.is_empty() {
        true => {
            let mut known: Vec<_> = known.map(String::as_str).collect();
            if !key.contains('.') {
                known.extend(WITHOUT_DEFAULT);
            }
            format!("{key}: unknown key; the keys here are {}", known.join(", "))
        }
        false => format!("{key}: unknown key; did you mean {}?", similar.join(" or ")),
    }
}

/// Separates a key into its table and its name.
fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('.').unwrap_or(("", key))
}

fn collect_keys(table: &str, settings: &Json, keys: &mut Vec<String>) {
    for (name, default) in settings.as_object().into_iter().flatten() {
        let key = match table {
            "" => name.clone(),
            table => format!("{table}.{name}"),
        };
        collect_keys(&key, default, keys);
        keys.push(key);
    }
}

/// Keys of a settings file that have no default.
pub(crate) const WITHOUT_DEFAULT: [&str; 4] = ["identities", "roles", "rates", "token_keys"];
/// The least likeness of a suggestion, where 1 is the same text.
const LIKENESS_MIN: f64 = 0.85;
const SUGGESTIONS_MAX: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_that_was_meant_is_suggested_first() {
        for (unknown, meant) in [
            ("CLIENT", "client"),
            ("http-hosts", "http_hosts"),
            ("seed", "seeds"),
            ("identity", "identities"),
            ("gossip.intervall", "gossip.interval"),
            ("gossip_interval", "gossip.interval"),
            ("sessions_max", "limits.sessions_max"),
            ("gossip.client", "client"),
            ("gateway.tls.certs", "gateway.tls.cert"),
            ("mcp.mailbox.message_max", "mcp.mailbox.messages_max"),
        ] {
            assert_eq!(similar(unknown).first().map(String::as_str), Some(meant));
        }
        for unknown in ["colour", "links.colour"] {
            assert!(similar(unknown).is_empty(), "{unknown}");
        }
    }
}
