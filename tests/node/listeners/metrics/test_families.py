"""Users' text in the values of labels."""

import itertools

import pytest

from penstock.node.listeners.metrics.exporter import PrometheusExporter
from penstock.node.listeners.metrics.families import counter, gauge


def shown(name: str) -> str:
    return gauge("members", "", ("group",), [((name,), 1)]).samples[0].labels["group"]


@pytest.mark.parametrize("accept", ["", "application/openmetrics-text; version=1.0.0"])
@pytest.mark.parametrize("family", [gauge, counter])
async def test_no_name_controls_the_terminal(family, accept: str) -> None:
    rows = [(("a\x1b[2J\r\n\x00\x7f\x9b\u202e\U000e0001",), 1)]
    page = await PrometheusExporter([lambda: [family("members", "Members", ("group",), rows)]]).page(accept)
    assert r'{group="a\\x1b[2J\\x0d\n\\x00\\x7f\\x9b\\u202e\\U000e0001"}' in page.body.decode()


@pytest.mark.parametrize("name", ["orders", "Köln 東京", r"DOMAIN\team\x", 'a "b"\n'])
def test_other_names_stay_as_they_are(name: str) -> None:
    assert shown(name) == name


def test_no_two_names_become_the_same_series() -> None:
    pieces = ("\x1b", "\u202e", "\\", "x1b", "x5c", "u202e")
    names = {"".join(some) for count in range(5) for some in itertools.product(pieces, repeat=count)}
    assert len({shown(name) for name in names}) == len(names)
