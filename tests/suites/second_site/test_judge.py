"""The judge excuses only what a promotion has reported."""

import pytest

from tests.suites.second_site import judge
from tests.suites.second_site.events import ORDERS, PARCELS, Ack, Events
from tests.suites.second_site.judge import LostSite, Statement

pytestmark = pytest.mark.long

IN, OUT = (ORDERS, 0), (PARCELS, 0)
LOST = LostSite({IN: Statement(1, 50), OUT: Statement(1, 50)}, {IN: {0: "a", 1: "b"}, OUT: {0: "java:a"}})


@pytest.mark.parametrize(
    ("ack", "orders", "is_fine"),
    [
        pytest.param(Ack(10, IN, 0, "a"), {0: "a"}, True, id="copied"),
        pytest.param(Ack(60, IN, 1, "b"), {0: "a", 1: "c"}, True, id="reported"),
        pytest.param(Ack(40, IN, 1, "b"), {0: "a", 1: "c"}, False, id="older than stated"),
        pytest.param(Ack(60, IN, 0, "a"), {}, False, id="below the end"),
        pytest.param(Ack(90, IN, 1, "d"), {0: "a", 1: "c"}, False, id="dropped by the second site"),
    ],
)
def test_a_record_is_there_or_was_reported(ack, orders, is_fine):
    assert (judge.unreported([ack], {IN: orders, OUT: {}}, [LOST]) == []) is is_fine


@pytest.mark.parametrize(
    ("orders", "parcels", "is_fine"),
    [
        pytest.param(["a"], ["java:a", "java:a"], True, id="made again after the loss"),
        pytest.param(["a"], ["java:a", "java:a", "java:a"], False, id="made twice after it"),
        pytest.param(["a", "a"], ["java:a", "java:a", "java:a"], True, id="sent again after it"),
        pytest.param(["a", "c", "c"], [], False, id="stored twice after it"),
    ],
)
def test_only_a_loss_repeats(orders, parcels, is_fine):
    assert (judge.repeated({IN: dict(enumerate(orders)), OUT: dict(enumerate(parcels))}, [LOST]) == []) is is_fine


def test_each_order_is_handled_by_each_program():
    final = {IN: {0: "a", 1: "c"}, OUT: {0: "java:a", 2: "penstock:c"}}
    assert judge.without_output(final, "java") == ["1 lack a parcel: 'c'"]
    assert judge.skipped(final, {"b", "c"}) == ["1 skipped: 'a'"]


def test_a_line_counts_when_it_is_whole(tmp_path):
    events = Events(tmp_path)
    for text, got in (("1 bill a\n2 bill b", {"a"}), ("1 bill a\n2 bill bc\n", {"a", "bc"})):
        events.path("java").write_text(text)
        events.read()
        assert events.handled["bill-java"] == got
