"""Reads the metrics of a node with the parsers of Prometheus. Argument: the node's HTTP address.

It asks as Prometheus 2 and 3 do, and as a scraper that reads only the text format. For each
histogram it computes a quantile as Prometheus does.
"""

import math
import sys
import urllib.request

from prometheus_client import parser as text
from prometheus_client.metrics_core import Metric
from prometheus_client.openmetrics import parser as openmetrics

ACCEPT = [
    "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,"
    "text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
    "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,"
    "application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,"
    "text/plain;version=0.0.4;q=0.3,*/*;q=0.2",
    "text/plain;version=0.0.4;q=0.6,*/*;q=0.5",
]


def scrape(addr: str, accept: str) -> list[Metric]:
    request = urllib.request.Request(f"http://{addr}/metrics", headers={"Accept": accept})
    with urllib.request.urlopen(request) as answer:
        content_type, body = answer.headers["Content-Type"], answer.read().decode()
    if content_type.startswith("application/openmetrics-text;"):
        return list(openmetrics.text_string_to_metric_families(body))
    assert content_type.startswith("text/plain; version=0.0.4;"), content_type
    return list(text.text_string_to_metric_families(body))


def quantile(wanted: float, histogram: Metric) -> float:
    """Returns NaN if the last bucket is finite, as `histogram_quantile` does."""
    buckets = [(float(s.labels["le"]), s.value) for s in histogram.samples if s.name.endswith("_bucket")]
    if not math.isinf(buckets[-1][0]):
        return math.nan
    rank = wanted * buckets[-1][1]
    return next(bound for bound, count in buckets if count >= rank)


def main(addr: str) -> None:
    for topic in ["a", "b"]:
        urllib.request.urlopen(f"http://{addr}/v1/topics/{topic}", data=b"x").close()
    samples = []
    for accept in ACCEPT:
        families = scrape(addr, accept)
        assert all(family.type != "unknown" and family.documentation for family in families)
        samples.append(sorted({sample.name for family in families for sample in family.samples}))
        histograms = [family for family in families if family.type == "histogram"]
        assert len(histograms) == 2, histograms
        for histogram in histograms:
            assert math.isfinite(quantile(0.9, histogram)), histogram
    assert samples[0] == samples[1] == samples[2], "a series has one name in all formats"
    print("read", len(samples[0]), "series")


main(*sys.argv[1:])
