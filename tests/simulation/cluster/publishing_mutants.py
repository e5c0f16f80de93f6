"""Deliberate bugs in Publish: one caller or partition decides for others, or a repeat is not compared with the log.

Whole-system worlds find each.
"""

from types import SimpleNamespace

from penstock.client.producer.sequencing import InFlightBatchWindow
from penstock.node.requests import validation
from penstock.node.services.records import (
    publish,
    publish_delivery,
    publish_messages,
    repeats,
    request_batches,
    shared_batches,
)
from penstock.node.services.records.publish_fast_path import _FastCall
from penstock.node.services.records.shared_batches import PublishBatchAccumulator
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from tests.mutation import Edit, Mutant
from tests.simulation.cluster.mutants import failure_of
from tests.simulation.cluster.plan import options_of

WORLDS = "cluster"
_error_of_call = publish_messages._error_of_call


def _with_publishers(seed):
    return failure_of(seed) if options_of(seed).publishers else None


def _with_request_ids(seed):
    return failure_of(seed) if options_of(seed).request_ids else None


def _of_ids(name, what, budget, patch):
    return Mutant(name, "25", what, (patch,), worlds=_with_request_ids, budget=budget)


def _mutant(name, rule, what, budget, patches):
    return Mutant(name, rule, what, patches, worlds=_with_publishers, budget=budget)


def _first_error(failures, parts):
    return failures[0] if len(failures) == parts else _error_of_call(failures, parts)


class _BatchOfAll(shared_batches.PublishBatch):
    """Sends the records that it began with."""

    def __init__(self, accumulator, parts):
        super().__init__(accumulator, parts)
        self.first = parts

    def take(self):
        self.refusal, self.sent = None, self.first
        return [record for part in self.sent for record in part.records]


def _only_stops_listening(call):
    call._listed = SimpleNamespace(
        authorization=call._listed.authorization, respond=lambda _: None, refuse=lambda *_: None
    )


def _any_timestamp_shares(request, _records, size):
    return size <= shared_batches.MAX_CALL_BYTES and not (request.request_id or request.HasField("expected_offset"))


def _any_distance(*arguments):
    try:
        validation.check_records(*arguments)
    except PenstockError as error:
        if error.reason is not Reason.INVALID_TIMESTAMP or error.metadata:  # the topic's limits name themselves
            raise


async def _any_repeat(*_):
    """The log is not asked."""


MUTANTS = (
    _mutant(
        "first error counts",
        "Publish",
        "if all partitions of a call fail, it has the error of the first, though another one may have appended",
        300,
        ((publish_messages, "_error_of_call", _first_error),),
    ),
    _mutant(
        "callers stay in their batch",
        "Publish",
        "a batch that waits for its leader is sent with the records of callers who have left",
        100,
        ((shared_batches, "PublishBatch", _BatchOfAll),),
    ),
    _mutant(
        "a listed call cannot leave",
        "Publish",
        "the records of a call in a list are sent although its client has cancelled it",
        100,
        ((_FastCall, "on_leave", _only_stops_listening),),
    ),
    _mutant(
        "who leaves takes its offsets along",
        "Publish",
        "the calls of a batch get the offsets of an earlier one that has left while the batch was under way",
        200,
        (
            Edit(
                PublishBatchAccumulator,
                "settle",
                "offset += len(part.records)",
                "offset += len(part.records) * (part in parts)",
            ),
        ),
    ),
    _mutant(
        "any timestamp shares",
        "Publish",
        "a timestamp that is too far from the others fails all calls of its batch",
        100,
        (
            (shared_batches, "may_share", _any_timestamp_shares),
            (publish, "check_records", _any_distance),
            (publish_delivery, "check_records", _any_distance),
        ),
    ),
    _mutant(
        "a repeat is believed",
        "25",
        "a call that repeats a request_id is given offsets for all its records, whatever the log has",
        30,
        ((publish_delivery, "check_repeat", _any_repeat),),
    ),
    _mutant(
        "a repeat is only counted",
        "25",
        "other records with the same request_id are duplicates, if they are fewer",
        60,
        ((repeats, "_stored", lambda _: ()),),
    ),
    _of_ids(
        "ids are dropped",
        "the leader stores batches with request ids without their stamps",
        100,
        Edit(request_batches, "stamped", "plain.stamped(request_stamp(request_id))", "plain"),
    ),
    _of_ids(
        "ids share the window",
        "batches with request ids are in flight together with others",
        200,
        Edit(
            InFlightBatchWindow, "next_to_send", "if self.flights and (self.flights[0]", "if False and (self.flights[0]"
        ),
    ),
)
