//! `/metrics` in the formats that Prometheus asks for. `tests/python/metrics.py` reads them with
//! the parsers of Prometheus.

use reqwest::header::ACCEPT;

use crate::http::HttpServer;

/// The header `Accept` of Prometheus 2.53 and 3.5, and of its text format only.
const PROMETHEUS_2: &str = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
const PROMETHEUS_3: &str = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
const TEXT_ONLY: &str = "text/plain;version=0.0.4;q=0.6,*/*;q=0.5";

async fn scrape(server: &HttpServer, accept: &str) -> (String, String) {
    let request = crate::http_client().get(format!("http://{}/metrics", server.addr));
    let response = request.header(ACCEPT, accept).send().await.unwrap();
    let content_type = response.headers()["content-type"].to_str().unwrap().into();
    (content_type, response.text().await.unwrap())
}

#[tokio::test]
async fn metrics_have_the_format_that_the_scraper_prefers() {
    let server = HttpServer::start().await;
    for accept in [PROMETHEUS_2, PROMETHEUS_3] {
        let (content_type, text) = scrape(&server, accept).await;
        let open_metrics = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        assert_eq!(content_type, open_metrics, "{accept}");
        assert!(text.contains("# TYPE tidings_broadcasts counter\n"));
        assert!(text.ends_with("# EOF\n"));
    }
    for accept in [TEXT_ONLY, "*/*", "text/html, */*;q=0.8"] {
        let (content_type, text) = scrape(&server, accept).await;
        assert_eq!(content_type, "text/plain; version=0.0.4; charset=utf-8");
        // This format describes samples and not families.
        assert!(text.contains("# TYPE tidings_broadcasts_total counter\n"));
        assert!(text.contains("# TYPE tidings_build_info gauge\n"));
        assert!(!text.contains("# EOF") && !text.contains("# UNIT"));
    }
}

#[tokio::test]
async fn last_bucket_of_each_histogram_is_infinite() {
    let server = HttpServer::start().await;
    for accept in [PROMETHEUS_3, TEXT_ONLY] {
        let (_, text) = scrape(&server, accept).await;
        for histogram in ["broadcast_duration_seconds", "broadcast_subscribers"] {
            let last = format!("tidings_{histogram}_bucket{{le=\"+Inf\"}} 0\n");
            assert!(text.contains(&last), "no {last} in\n{text}");
        }
    }
}
