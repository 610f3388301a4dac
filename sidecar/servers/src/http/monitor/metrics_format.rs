//! The text formats of metrics, and the choice between them.

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;

/// A text format of metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetricsFormat {
    /// The format of Prometheus, version 0.0.4, which every scraper reads.
    Prometheus,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

impl MetricsFormat {
    /// Returns the format that the header `Accept` prefers. Like the clients of Prometheus, it
    /// serves OpenMetrics only if the header names that.
    pub(super) fn preferred(headers: &HeaderMap) -> Self {
        let accepted = headers.get_all(ACCEPT).iter();
        let accepted = accepted.filter_map(|header| header.to_str().ok());
        let ranges = accepted.flat_map(|header| header.split(','));
        let known = ranges.filter_map(Self::parse_range);
        // Of two ranges with the same weight, the first counts.
        let best = known.reduce(|best, next| if next.1 > best.1 { next } else { best });
        best.map_or(Self::Prometheus, |(format, _)| format)
    }

    /// Parses a media range, as in `text/plain;version=0.0.4;q=0.3`. Returns its format and weight,
    /// or `None` if it names another format or is not accepted.
    fn parse_range(range: &str) -> Option<(Self, f32)> {
        let mut parts = range.split(';').map(str::trim);
        let media_type = parts.next()?.to_ascii_lowercase();
        let (mut version, mut weight) = (None, 1.0);
        for (name, value) in parts.filter_map(|part| part.split_once('=')) {
            match name.trim().to_ascii_lowercase().as_str() {
                "version" => version = Some(value.trim().trim_matches('"')),
                "q" => weight = value.trim().parse().ok()?,
                _ => {}
            }
        }
        let format = match (media_type.as_str(), version) {
            ("application/openmetrics-text", None | Some("1.0.0")) => Self::OpenMetrics,
            ("text/plain", None | Some("0.0.4")) | ("text/*" | "*/*", _) => Self::Prometheus,
            _ => return None,
        };
        (weight > 0.0).then_some((format, weight))
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Converts the text of OpenMetrics to that of Prometheus.
///
/// OpenMetrics describes families, Prometheus describes samples: the counter `a` is `a_total` there.
/// It knows neither units nor information metrics.
pub(super) fn to_prometheus(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let mut help = "";
    for line in open_metrics.lines() {
        if let Some(described) = line.strip_prefix("# HELP ") {
            // The type, which follows, decides about the name.
            help = described.split_once(' ').map_or("", |(_, help)| help);
        } else if let Some(described) = line.strip_prefix("# TYPE ") {
            let (family, kind) = described.split_once(' ').unwrap_or((described, "untyped"));
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text += &format!("# HELP {family}{suffix} {help}\n# TYPE {family}{suffix} {kind}\n");
        } else if !line.starts_with('#') {
            text.extend([line, "\n"]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preferred(accept: &str) -> MetricsFormat {
        let accept = (ACCEPT, accept.parse().unwrap());
        MetricsFormat::preferred(&HeaderMap::from_iter([accept]))
    }

    #[test]
    fn open_metrics_is_served_to_those_who_prefer_it() {
        use MetricsFormat::{OpenMetrics, Prometheus};
        assert_eq!(MetricsFormat::preferred(&HeaderMap::new()), Prometheus);
        for (accept, format) in [
            ("*/*", Prometheus),
            ("text/plain", Prometheus),
            ("application/openmetrics-text", OpenMetrics),
            (
                "Application/OpenMetrics-Text; Version=\"1.0.0\"",
                OpenMetrics,
            ),
            ("application/openmetrics-text;version=2.0.0", Prometheus),
            ("application/openmetrics-text;q=0, */*", Prometheus),
            (
                "application/openmetrics-text;q=0.3,text/plain;q=0.4",
                Prometheus,
            ),
            (
                "text/plain;version=0.0.4;q=0.3,application/openmetrics-text;q=0.4",
                OpenMetrics,
            ),
            (
                "application/vnd.google.protobuf;q=0.9,*/*;q=0.1",
                Prometheus,
            ),
            ("application/openmetrics-text;q=x", Prometheus),
            ("", Prometheus),
        ] {
            assert_eq!(preferred(accept), format, "{accept}");
        }
    }

    #[test]
    fn metrics_are_described_as_each_format_names_them() {
        let open_metrics = "# HELP a Things.\n# TYPE a counter\na_total{to=\"x y\"} 3\n\
            # HELP b_seconds Time.\n# TYPE b_seconds gauge\n# UNIT b_seconds seconds\nb_seconds 1.5\n\
            # HELP c Version.\n# TYPE c info\nc_info{version=\"1\"} 1\n# EOF\n";
        let text = "# HELP a_total Things.\n# TYPE a_total counter\na_total{to=\"x y\"} 3\n\
            # HELP b_seconds Time.\n# TYPE b_seconds gauge\nb_seconds 1.5\n\
            # HELP c_info Version.\n# TYPE c_info gauge\nc_info{version=\"1\"} 1\n";
        assert_eq!(to_prometheus(open_metrics), text);
    }
}
