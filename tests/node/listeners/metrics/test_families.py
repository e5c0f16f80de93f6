"""Users' text in the values of labels."""

import itertools
from types import SimpleNamespace

import pytest

from penstock.node.listeners.metrics import families
from penstock.node.listeners.metrics.exporter import PrometheusExporter
from penstock.node.listeners.metrics.families import counter, gauge
from penstock.storage import PartitionKey

pytestmark = pytest.mark.long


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


def test_the_largest_topics_have_their_bytes_and_the_others_a_sum(monkeypatch):
    monkeypatch.setattr(families, "MAX_TOPICS", 2)
    image = SimpleNamespace(topics={name.encode(): SimpleNamespace(name=name) for name in "abyz"})
    sizes = [(b"a", 1), (b"b", 2), (b"y", 2), (b"y", 2), (b"z", 9), (b"deleted", 50)]
    logs = [SimpleNamespace(key=PartitionKey(one, 0), stored_bytes=size) for one, size in sizes]
    stored, left_out = families.topic_size_metrics(logs, image)
    assert [(one.labels["topic"], one.value) for one in stored.samples] == [("z", 9), ("y", 4), ("(other)", 3)]
    assert left_out.samples[0].value == 2
