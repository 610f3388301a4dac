//! The page that shows the cluster in a browser. Its files are in the folder `web_page`, and the
//! program contains them as they are.
//!
//! The files hold no data, so everybody may load them. The page gets all that it shows from the
//! public API, with the credentials that its user enters.

use axum::http::HeaderName;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::routing::{MethodRouter, get};

use super::host_policy::PAGE_PATH;
use super::route_table::RouteTable;
use super::state::HttpState;
use crate::interface::route::{Route, any_bytes};

pub(super) fn add_routes(table: &mut RouteTable) {
    let route = Route::new("GET /", "dashboard", "getDashboard", "Load the dashboard")
        .describe(
            "The dashboard's files hold no data. It reads the routes under `/v1` with the \
             credentials that its user enters.",
        )
        .answers(200, "The HTML of the dashboard.")
        .text("text/html");
    table.describe(route);

    let route = Route::new(
        "GET /page/{file}",
        "dashboard",
        "getDashboardFile",
        "Load a script, style sheet or image of the dashboard",
    )
    .parameter::<String>(
        "file",
        "The name of the file. Some files are in subfolders, as in `views/topic.js`.",
    )
    .answers(200, "The file.")
    .content("application/octet-stream", any_bytes)
    .content("*/*", any_bytes)
    .refuses(404, "The dashboard has no such file.");
    table.describe(route);

    table.serve(PAGE_PATH, file("text/html; charset=utf-8", INDEX));
    for (name, text) in FILES {
        table.serve(&format!("/page/{name}"), file(media_type(name), text));
    }
}

fn file(media_type: &'static str, text: &'static str) -> MethodRouter<HttpState> {
    get(async move || ([(CONTENT_TYPE, media_type)], HEADERS, text))
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

const HEADERS: [(HeaderName, &str); 4] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    // After an upgrade, a browser must not mix the files of two versions.
    (CACHE_CONTROL, "no-cache"),
];

/// Allows only the node's own files and API. With trusted types required and none allowed, the
/// browser refuses to turn any text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("web_page/", $name))),)*]
    };
}

const INDEX: &str = include_str!("web_page/index.html");
const FILES: &[(&str, &str)] = files![
    "api.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "keyboard.js",
    "main.js",
    "model/history.js",
    "model/incidents.js",
    "model/memberships.js",
    "model/patterns.js",
    "presence.js",
    "sign_in.js",
    "style.css",
    "theme.js",
    "uplot/LICENSE",
    "uplot/uPlot.iife.min.js",
    "uplot/uPlot.min.css",
    "views/agents.js",
    "views/claims.js",
    "views/cluster.js",
    "views/graph.js",
    "views/incident_list.js",
    "views/job.js",
    "views/job_changes.js",
    "views/jobs.js",
    "views/messages.js",
    "views/plot.js",
    "views/streams.js",
    "views/topic.js",
    "views/topics.js",
    "views/virtual_list.js",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_stays_under_300_kb() {
        let files = FILES.iter().map(|(_, text)| text.len());
        let bytes = INDEX.len() + files.sum::<usize>();
        assert!(bytes < 300_000, "{bytes}");
    }
}
