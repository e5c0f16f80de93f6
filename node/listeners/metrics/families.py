"""Builds metrics of prometheus_client from rows. A metric without rows is shown too, so that its name is known."""

import re
from collections.abc import Iterable, Sequence
from itertools import accumulate

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

from penstock.storage.durations import BOUNDS_S, Durations

Rows = Iterable[tuple[Sequence[str], float]]
"""Values of the labels, and the value."""
_LIKE_AN_ESCAPE = re.compile(r"\\(?=x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})")


def _label(text: str) -> str:
    """Escape what could control a terminal. Prometheus's formats do that only for line feeds.

    Different texts stay different, unlike with `printable`: of two series with the same labels, Prometheus drops one.
    """
    if text.isprintable() and "\\" not in text:
        return text
    unambiguous = _LIKE_AN_ESCAPE.sub(r"\\x5c", text)
    return "".join(one if one.isprintable() or one == "\n" else _escape(ord(one)) for one in unambiguous)


def _escape(code: int) -> str:
    if code < 1 << 8:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 1 << 16 else f"\\U{code:08x}"


def gauge(name: str, text: str, labels: Sequence[str], rows: Rows) -> GaugeMetricFamily:
    """Return values that rise and fall."""
    family = GaugeMetricFamily(name, text, labels=labels)
    for values, value in rows:
        family.add_metric([_label(one) for one in values], value)
    return family


def counter(name: str, text: str, labels: Sequence[str], rows: Rows) -> CounterMetricFamily:
    """Return values that only rise. `name` is without `_total`."""
    family = CounterMetricFamily(name, text, labels=labels)
    for values, value in rows:
        family.add_metric([_label(one) for one in values], value)
    return family


def histogram(name: str, text: str, durations: Durations) -> HistogramMetricFamily:
    """Return durations in seconds."""
    bounds = [*map(str, BOUNDS_S), "+Inf"]
    return HistogramMetricFamily(
        name, text, buckets=list(zip(bounds, accumulate(durations.counts), strict=True)), sum_value=durations.total_s
    )
