use bytesize::ByteSize;
use serde_json::{Map, Value as Json};
use tidings_servers::address::{Address, AddressRules, Scheme, list_items, unquoted};

use super::known::unknown_key;
use super::pasted::explained;

/// Converts values as people write them to the types that the settings have. `default`
/// shows the type. Texts are checked later, by the types of the configuration.
///
/// # Errors
/// The first setting that is unknown or has a value of another type.
pub(crate) fn convert(key: &str, value: &Json, default: &Json) -> Result<Json, String> {
    let may_be_secret = SECRETS.iter().any(|secret| secret.starts_with(key));
    let wrong = |expected: &str| match may_be_secret {
        true => Err(format!("{key}: the value is not {expected}")),
        false => Err(explained(format!("{key}: {value} is not {expected}"))),
    };
    if let Some(rules) = address_rules(key) {
        return convert_address(key, value, default, &rules);
    }
    if PAIRS.contains(&key) {
        return pairs(value).map_or_else(|| wrong("a table of texts"), |pairs| Ok(pairs.into()));
    }
    match (default, value) {
        (_, Json::Null) => Ok(Json::Null),
        (Json::Object(defaults), Json::Object(values)) => convert_table(key, values, defaults),
        (Json::Object(_), _) => wrong("a table"),
        (Json::Bool(_), _) => truth(value).map_or_else(|| wrong("true or false"), Ok),
        (Json::Number(_), _) if key.contains("bytes") => {
            let expected = format!("a size, such as {default} or \"8MiB\"");
            size(value).map_or_else(|| wrong(&expected), |bytes| Ok(bytes.into()))
        }
        (Json::Number(_), _) => {
            let number = whole_number(value).map(Json::from);
            number.map_or_else(|| wrong(&format!("a whole number, such as {default}")), Ok)
        }
        (Json::Array(_), _) => match items(value) {
            Some(items) => Ok(items.into()),
            None => wrong("a list of texts"),
        },
        (_, Json::String(text)) => Ok(unquoted(text).into()),
        (_, Json::Number(_) | Json::Bool(_)) => Ok(value.to_string().into()),
        (_, Json::Array(_) | Json::Object(_)) => wrong("a text"),
    }
}

fn convert_table(
    table: &str,
    values: &Map<String, Json>,
    defaults: &Map<String, Json>,
) -> Result<Json, String> {
    let convert = |(name, value): (&String, &Json)| {
        let key = match table {
            "" => name.clone(),
            table => format!("{table}.{name}"),
        };
        let Some(default) = defaults.get(name) else {
            return Err(unknown_key(&key, defaults.keys()));
        };
        Ok((name.clone(), convert(&key, value, default)?))
    };
    values.iter().map(convert).collect()
}

/// Returns what the setting with this key expects, if it is an address. A port alone opens
/// a listener where its default does: for clients on this machine, for peers on all interfaces.
pub(crate) fn address_rules(key: &str) -> Option<AddressRules> {
    const CLIENT: AddressRules = AddressRules {
        schemes: &[Scheme::Nats],
        host: Some("127.0.0.1"),
        port: Some(4222),
        is_server: false,
        example: "127.0.0.1:4222",
    };
    const PEER: AddressRules = AddressRules {
        schemes: &[],
        host: None,
        port: None,
        is_server: false,
        example: "10.0.0.1:7946",
    };
    Some(match key {
        "client" => CLIENT,
        "http" => AddressRules {
            schemes: &[Scheme::Http],
            port: Some(8222),
            example: "127.0.0.1:8222",
            ..CLIENT
        },
        "gateway.websocket" => AddressRules {
            schemes: &[Scheme::Ws],
            port: None,
            example: "127.0.0.1:8080",
            ..CLIENT
        },
        "gateway.advertise" => AddressRules {
            schemes: &[Scheme::Nats, Scheme::Tls],
            example: "n1.example:4222",
            ..PEER
        },
        "listen" => AddressRules {
            host: Some("0.0.0.0"),
            port: Some(7946),
            example: "0.0.0.0:7946",
            ..PEER
        },
        "advertise" => PEER,
        "seeds" => AddressRules {
            host: Some("127.0.0.1"),
            port: Some(7946),
            ..PEER
        },
        _ => return None,
    })
}

/// Converts an address, a list of addresses, or a word that stands for none or the default.
fn convert_address(
    key: &str,
    value: &Json,
    default: &Json,
    rules: &AddressRules,
) -> Result<Json, String> {
    const AUTO: &str = "auto";
    let is_list = default.is_array() || default == AUTO;
    let items = match value {
        Json::Null => return Ok(Json::Null),
        value => items(value).unwrap_or_default(),
    };
    let problem = |error| format!("{key}: {error}");
    match items.as_slice() {
        [word] if word.eq_ignore_ascii_case("none") && key != "listen" => Ok(match default {
            Json::String(_) => "none".into(),
            Json::Array(_) => Json::Array(Vec::new()),
            _ => Json::Null,
        }),
        [word] if default == AUTO && word.eq_ignore_ascii_case(AUTO) => Ok(AUTO.into()),
        items if is_list && (!items.is_empty() || value.is_array()) => {
            let addresses = items.iter().map(|item| Address::parse(item, rules));
            let texts = addresses.map(|address| Ok(Json::from(address?.host_and_port())));
            texts.collect::<Result<Json, _>>().map_err(problem)
        }
        [item] => {
            let addr = Address::parse_ip(item, rules).map_err(problem)?;
            Ok(addr.to_string().into())
        }
        _ => Err(format!(
            "{key}: {value} is not an address, such as {}",
            rules.example
        )),
    }
}

/// The settings whose values an error must not quote.
const SECRETS: [&str; 3] = ["links.proxy", "tracing.endpoint", "tracing.headers"];
/// The settings with names and values of the user's choice.
const PAIRS: [&str; 2] = ["tracing.headers", "tracing.attributes"];

/// Returns a text `name=value` for each entry of a table, a list, or one text with commas.
fn pairs(value: &Json) -> Option<Vec<String>> {
    let text = |value: &Json| match value {
        Json::String(text) => Some(text.clone()),
        Json::Number(_) | Json::Bool(_) => Some(value.to_string()),
        _ => None,
    };
    let pair = |(name, value): (&String, &Json)| Some(format!("{name}={}", text(value)?));
    match value {
        Json::Object(table) => table.iter().map(pair).collect(),
        Json::Array(list) => list.iter().map(text).collect(),
        _ => items(value),
    }
}

/// Returns the items of a list, which is an array or one text with
/// commas. In a variable, the text may also be an array as in the file.
fn items(value: &Json) -> Option<Vec<String>> {
    match value {
        Json::Array(values) => {
            let items: Option<Vec<_>> = values.iter().map(items).collect();
            Some(items?.concat())
        }
        Json::String(text) => {
            let text = unquoted(text);
            let parse = |_| toml::from_str::<Json>(&format!("list = {text}")).ok();
            match text.strip_prefix('[').and_then(parse) {
                Some(table) => items(&table["list"]),
                None => Some(list_items(text).map(str::to_owned).collect()),
            }
        }
        Json::Number(_) => Some(vec![value.to_string()]),
        _ => None,
    }
}

fn truth(value: &Json) -> Option<Json> {
    let text = match value {
        Json::String(text) => unquoted(text).to_lowercase(),
        value => value.to_string(),
    };
    match text.as_str() {
        "true" | "yes" | "on" | "1" => Some(true.into()),
        "false" | "no" | "off" | "0" => Some(false.into()),
        _ => None,
    }
}

/// Reads a whole number of bytes, or a number with a unit, such as `"2GiB"` or `"1.5 MB"`.
fn size(value: &Json) -> Option<u64> {
    whole_number(value).or_else(|| {
        let text = unquoted(value.as_str()?).replace(char::is_whitespace, " ");
        let size: ByteSize = text.parse().ok()?;
        text.ends_with(char::is_alphabetic).then(|| size.as_u64())
    })
}

/// Reads `1000`, `"1000"`, `"1_000"` and `1e3`.
fn whole_number(value: &Json) -> Option<u64> {
    match value {
        Json::String(text) => unquoted(text).replace('_', "").parse().ok(),
        Json::Number(number) => number.as_u64().or_else(|| {
            let float = number.as_f64()?;
            let is_exact = float.fract() == 0.0 && (0.0..=EXACT_MAX).contains(&float);
            is_exact.then_some(float as u64)
        }),
        _ => None,
    }
}

/// A float represents every whole number up to this one exactly.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::settings::known::{defaults, find};

    /// Returns the converted value of a setting, or the problem.
    fn converted(key: &str, value: Json) -> Result<Json, String> {
        convert(key, &value, find(&defaults(), key).unwrap())
    }

    #[test]
    fn values_are_understood_as_people_write_them() {
        for (key, value, expected) in [
            ("links.lanes", json!("4"), json!(4)),
            ("gateway.mailbox.bytes_max", json!("1_000"), json!(1000)),
            ("gateway.mailbox.bytes_max", json!(1e3), json!(1000)),
            ("jobs.bytes_max", json!("2GiB"), json!(2_u64 << 30)),
            ("jobs.bytes_max", json!("1.5 mb"), json!(1_500_000)),
            ("gateway.tls.verify", json!("Yes"), json!(true)),
            ("gateway.tls.verify", json!(0), json!(false)),
            ("gossip.interval", json!("'250 ms'"), json!("250 ms")),
            ("name", json!(7), json!("7")),
            ("http_hosts", json!("a, 'b',"), json!(["a", "b"])),
            ("http_hosts", json!(["a,b"]), json!(["a", "b"])),
            ("http_hosts", json!("[\"a\", 'b']"), json!(["a", "b"])),
            ("gateway.origins", json!([]), json!([])),
        ] {
            assert_eq!(converted(key, value), Ok(expected), "{key}");
        }
    }

    #[test]
    fn a_value_of_another_type_is_refused_with_the_right_form() {
        for (key, value, problem) in [
            (
                "links.lanes",
                json!(true),
                "true is not a whole number, such as ",
            ),
            (
                "links.lanes",
                json!(1.5),
                "1.5 is not a whole number, such as ",
            ),
            (
                "links.lanes",
                json!("1MiB"),
                "\"1MiB\" is not a whole number, such as ",
            ),
            (
                "gateway.tls.verify",
                json!("maybe"),
                "\"maybe\" is not true or false",
            ),
            ("jobs.bytes_max", json!("1.5"), "\"1.5\" is not a size"),
            ("jobs.bytes_max", json!("-1MB"), "\"-1MB\" is not a size"),
            ("gossip", json!("1s"), "\"1s\" is not a table"),
            ("name", json!(["n1"]), "[\"n1\"] is not a text"),
            (
                "client",
                json!(["a:1", "b:1"]),
                "[\"a:1\",\"b:1\"] is not an address, such as 127.0.0.1:4222",
            ),
        ] {
            let told = converted(key, value).unwrap_err();
            assert!(told.starts_with(&format!("{key}: {problem}")), "{told}");
        }
    }

    #[test]
    fn a_port_alone_listens_where_the_default_does() {
        for (key, value, expected) in [
            ("client", json!(5222), json!("127.0.0.1:5222")),
            ("http", json!(":80"), json!("127.0.0.1:80")),
            ("gateway.websocket", json!("8080"), json!("127.0.0.1:8080")),
            ("listen", json!(":5000"), json!("0.0.0.0:5000")),
        ] {
            assert_eq!(converted(key, value), Ok(expected), "{key}");
        }
    }

    #[test]
    fn addresses_are_understood_as_people_write_them() {
        for (key, value, expected) in [
            (
                "client",
                json!("nats://LOCALHOST:4222/"),
                json!("127.0.0.1:4222"),
            ),
            ("http", json!("0.0.0.0"), json!("0.0.0.0:8222")),
            ("http", json!("None"), json!("none")),
            ("gateway.websocket", json!("none"), Json::Null),
            ("advertise", json!("[::1]:1"), json!("[::1]:1")),
            ("seeds", json!("n1, N2:7000"), json!(["n1:7946", "n2:7000"])),
            (
                "seeds",
                json!(["::1", 7947]),
                json!(["[::1]:7946", "127.0.0.1:7947"]),
            ),
            ("gateway.advertise", json!("AUTO"), json!("auto")),
            (
                "gateway.advertise",
                json!("nats://a:1,b:2"),
                json!(["a:1", "b:2"]),
            ),
            ("gateway.advertise", json!([]), json!([])),
        ] {
            assert_eq!(converted(key, value), Ok(expected), "{key}");
        }
        for (key, value) in [
            ("listen", json!("none")),
            ("listen", json!("n1:7946")),
            ("advertise", json!("7946")),
            ("client", json!("tls://127.0.0.1")),
            ("client", json!("nats://user:word@127.0.0.1")),
            ("gateway.advertise", json!("")),
            ("http", json!(true)),
        ] {
            let told = converted(key, value).unwrap_err();
            assert!(
                told.starts_with(key) && told.contains(" like ") | told.contains("such as"),
                "{told}"
            );
        }
    }

    #[test]
    fn the_defaults_convert_to_themselves() {
        assert_eq!(convert("", &defaults(), &defaults()), Ok(defaults()));
    }
}
