"""Carries the context of OpenTelemetry in headers, if that package is installed. It records no spans."""

import contextlib
from collections.abc import Iterator, Mapping

try:
    from opentelemetry import context, propagate

    _IS_INSTALLED = True
except (ImportError, ValueError):  # The import also fails if OTEL_PROPAGATORS names a missing package.
    _IS_INSTALLED = False


def with_trace(headers: Mapping[str, str] | None) -> Mapping[str, str] | None:
    """Adds the current context, unless the caller has chosen a trace."""
    if not _IS_INSTALLED or not context.get_current():
        return headers
    if any(str(name).lower() == "traceparent" for name in headers or ()):
        return headers
    traced: dict[str, str] = {}
    propagate.inject(traced)
    return {**traced, **(headers or {})}


@contextlib.contextmanager
def trace_of(headers: Mapping[str, str]) -> Iterator[None]:
    """Replaces the current context with the one in the headers, which may be empty."""
    if not _IS_INSTALLED:
        yield
        return
    carrier = {name.lower(): value for name, value in headers.items()}
    token = context.attach(propagate.extract(carrier, context.Context()))
    try:
        yield
    finally:
        context.detach(token)
