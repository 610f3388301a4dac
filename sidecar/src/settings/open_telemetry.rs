//! Reads the standard variables of OpenTelemetry. All other sources override them, because they
//! are often set for every program of a machine. As its specification says, an invalid value is
//! ignored with a warning.

use std::collections::BTreeMap;
use std::ffi::OsString;

use percent_encoding::percent_decode_str;
use serde_json::{Value as Json, json};
use tidings_servers::TracingConfig;
use tidings_servers::address::{list_items, unquoted};
use tracing::warn;

use super::layer::{Layer, is_empty};

struct Variables<'a>(&'a BTreeMap<OsString, OsString>);

/// Returns the settings in the variables. `others` are the layers of all other sources.
pub(super) fn read(environment: &BTreeMap<OsString, OsString>, others: &[Layer]) -> Vec<Layer> {
    let variables = Variables(environment);
    let sets_endpoint = |layer: &Layer| {
        let endpoint = layer.values.pointer("/tracing/endpoint");
        endpoint.is_some_and(|endpoint| !is_empty(endpoint))
    };
    let endpoint = match others.iter().any(sets_endpoint) {
        true => None,
        false => variables.endpoint(),
    };
    let setting = |key: &str, found: Option<(String, &str)>, convert: fn(&str) -> Json| {
        found.map(|(name, text)| (name, json!({ key: convert(text) })))
    };
    let milliseconds = |text: &str| format!("{text}ms").into();
    let attributes = variables.get("OTEL_RESOURCE_ATTRIBUTES");
    let service_name = variables.get("OTEL_SERVICE_NAME");
    let settings = [
        endpoint,
        setting("headers", variables.of_exporter("HEADERS"), pairs),
        setting("timeout", variables.of_exporter("TIMEOUT"), milliseconds),
        setting("attributes", attributes, pairs),
        setting("service_name", service_name, |name| name.into()),
        variables.sampler(),
    ];
    settings.into_iter().flatten().filter_map(layer).collect()
}

fn layer((name, tracing): (String, Json)) -> Option<Layer> {
    if let Err(error) = serde_json::from_value::<TracingConfig>(tracing.clone()) {
        warn!("ignoring {name}: {error}");
        return None;
    }
    let source = format!("environment variable {name}");
    Some(Layer::single(source, "tracing", tracing))
}

impl Variables<'_> {
    /// Returns the name and the value of a variable that is not empty.
    fn get(&self, name: &str) -> Option<(String, &str)> {
        let text = unquoted(self.0.get(&OsString::from(name))?.to_str()?);
        (!text.is_empty()).then(|| (name.to_owned(), text))
    }

    fn is(&self, name: &str, value: &str) -> bool {
        let found = self.get(name);
        found.is_some_and(|(_, text)| text.eq_ignore_ascii_case(value))
    }

    /// Returns an option of the exporter. The one for traces wins over that for all signals.
    fn of_exporter(&self, option: &str) -> Option<(String, &str)> {
        let for_traces = self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"));
        for_traces.or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{option}")))
    }

    fn endpoint(&self) -> Option<(String, Json)> {
        let exporters = self.get("OTEL_TRACES_EXPORTER");
        let is_otlp = exporters.is_none_or(|(_, list)| list_items(list).any(|name| name == "otlp"));
        let (name, endpoint) = self.of_exporter("ENDPOINT")?;
        if self.is("OTEL_SDK_DISABLED", "true") || !is_otlp {
            return None;
        }
        if let Some((protocol, "grpc")) = self.of_exporter("PROTOCOL") {
            warn!("ignoring {name}, because {protocol} is grpc; a node exports over HTTP");
            return None;
        }
        Some(match name.contains("TRACES") {
            true => (name, json!({ "endpoint": endpoint, "append_path": false })),
            false => (name, json!({ "endpoint": endpoint })),
        })
    }

    fn sampler(&self) -> Option<(String, Json)> {
        let (name, sampler) = self.get("OTEL_TRACES_SAMPLER")?;
        let argument = self.get("OTEL_TRACES_SAMPLER_ARG");
        let ratio = argument.and_then(|(_, text)| text.parse::<f64>().ok());
        let ratio = match sampler.trim_start_matches("parentbased_") {
            "always_off" => 0.0,
            "traceidratio" => ratio.filter(|ratio| (0.0..=1.0).contains(ratio))?,
            _ => return None,
        };
        let one_in = if ratio > 0.0 {
            ratio.recip().round()
        } else {
            0.0
        };
        Some((name, json!({ "sample_one_in": one_in as u64 })))
    }
}

/// Reads a list of `name=value` with commas, whose values are encoded as in URLs.
fn pairs(text: &str) -> Json {
    let decoded = |pair| percent_decode_str(pair).decode_utf8_lossy().into_owned();
    list_items(text).map(decoded).collect()
}

#[cfg(test)]
mod tests {
    use super::super::SettingsArgs;
    use super::*;

    fn tracing(variables: &[(&str, &str)]) -> Json {
        let variables = variables
            .iter()
            .map(|(name, text)| (name.into(), text.into()));
        let settings = SettingsArgs::default().load_with(variables.collect());
        json!(settings.unwrap().config.tracing)
    }

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:4318");

    #[test]
    fn standard_variables_configure_the_export() {
        let read = tracing(&[
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://t:80/spans"),
            (
                "OTEL_EXPORTER_OTLP_HEADERS",
                "authorization=Bearer%20a%2Cb=, x-id=7",
            ),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "2000"),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.01"),
            ("OTEL_SERVICE_NAME", "bus"),
        ]);
        let expected = json!({
            "endpoint": "http://t:80/spans", "append_path": false, "timeout": "2s",
            "headers": ["authorization=Bearer a,b=", "x-id=7"], "sample_one_in": 100,
            "service_name": "bus", "attributes": [],
        });
        assert_eq!(read, expected);
    }

    #[test]
    fn own_settings_win_and_unusable_variables_stop_no_node() {
        let exact = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://t/spans");
        let read = tracing(&[exact, ("TIDINGS_TRACING__ENDPOINT", "own")]);
        assert_eq!(
            (&read["endpoint"], &read["append_path"]),
            (&json!("own"), &json!(true))
        );
        for other in [
            ("OTEL_SDK_DISABLED", "TRUE"),
            ("OTEL_TRACES_EXPORTER", "none"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "unix:///run/otel"),
        ] {
            assert_eq!(
                tracing(&[ENDPOINT, other])["endpoint"],
                Json::Null,
                "{other:?}"
            );
        }
    }
}
