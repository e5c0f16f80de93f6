"""After a part of the input was sent, the advice sends the rest."""

import pytest

from penstock.cli.records.produce import DeliveryCounters, InputPosition, InputStoppedError, how_to_go_on
from penstock.client.text.entries import InputProgress

pytestmark = pytest.mark.long

TWICE = "; some records after it are in the topic already, and will be there twice."


def _advice(tally: DeliveryCounters, position: InputPosition | None, reading: InputProgress | None = None) -> str:
    return how_to_go_on(tally, InputStoppedError("", position), reading or InputProgress())


def test_the_rest_is_named() -> None:
    tally = DeliveryCounters(last_acknowledged=7)
    assert _advice(tally, InputPosition(9, 8)) == "To go on, repeat the command with --from-line 9."
    assert _advice(tally, InputPosition(9, 5)) == f"To go on, repeat the command with --from-line 9{TWICE}"
    assert _advice(DeliveryCounters(), None) == "Nothing was sent."


def test_files_are_named() -> None:
    files = InputProgress(files=["a.jpg", "b.jpg"])
    advice = _advice(DeliveryCounters(), InputPosition(2, 2), files)
    assert advice == "To go on, repeat the command with the files from b.jpg on."
    assert _advice(DeliveryCounters(), InputPosition(3, 3), files) == "There was nothing more to send."


def test_records_that_were_left_out_are_not_left_out_again() -> None:
    advice = _advice(DeliveryCounters(), InputPosition(4, 2), InputProgress(passed_by=2))
    assert advice == "To go on, repeat the command with --from-line 4 instead of --from-record."
    advice = _advice(DeliveryCounters(), InputPosition(1, 501), InputProgress(passed_by=2, shares_lines=True))
    assert advice == "To go on, repeat the command with --from-record 503."


def test_records_that_failed_before_are_named_too() -> None:
    tally = DeliveryCounters(last_acknowledged=5000, first_failed=InputPosition(12, 11))
    assert _advice(tally, InputPosition(5002, 5001)) == (
        "To go on, repeat the command with --from-line 5002; "
        f"to repeat also what was not acknowledged, with --from-line 12{TWICE}"
    )
    advice = _advice(tally, InputPosition(12, 11), InputProgress(shares_lines=True))
    assert advice == f"To go on, repeat the command with --from-record 11{TWICE}"
