"""Which batches of a stream that has ended were certainly not appended."""

import pytest

from penstock.client.errors import make_error
from penstock.client.producer.produce_stream import NOTHING_READ, last_read
from penstock.protocol.reasons import Reason


@pytest.mark.parametrize("reason", [Reason.UNAUTHENTICATED, Reason.ACCESS_DENIED, Reason.NOT_SERVING])
def test_a_stream_that_is_refused_has_read_nothing(reason: Reason) -> None:
    assert last_read(make_error(reason, "no"), was_served=False) == NOTHING_READ


@pytest.mark.parametrize("reason", [Reason.OUTCOME_UNKNOWN, Reason.INTERNAL, Reason.OVERLOADED])
def test_a_stream_that_breaks_may_have_read_everything(reason: Reason) -> None:
    assert last_read(make_error(reason, "cut"), was_served=False) is None


def test_a_stream_that_has_answered_was_not_refused() -> None:
    assert last_read(make_error(Reason.UNAUTHENTICATED, "a gateway says so"), was_served=True) is None


@pytest.mark.parametrize(("told", "number"), [("17", 17), ("none", NOTHING_READ), (None, None), ("-3", None)])
@pytest.mark.parametrize("was_served", [True, False])
def test_a_node_that_ends_a_stream_says_how_far_it_has_read(
    told: str | None, number: int | None, was_served: bool
) -> None:
    metadata = {"stream": "ended"} | ({} if told is None else {"last_batch": told})
    assert last_read(make_error(Reason.UNAUTHENTICATED, "revoked", metadata), was_served=was_served) == number
