"""Worlds without the compiled modules, as after an installation without a compiler. Python's twins do their work.

Both must behave alike, so such a world has the same trace as with compiled code.
"""

import contextlib
import random
from collections.abc import Iterator
from types import MemberDescriptorType
from unittest import mock

from penstock.client.consumer import fetched
from penstock.client.producer import accumulator, collected, producer
from penstock.node.requests import validation
from penstock.protocol import batch, compiled, kafka_batch, kafka_survey, messages, object_count, payload, record_set
from penstock.storage import changes

WORLDS = 0.2
"""Share of the worlds."""
DECLINING = (
    (batch, "checked_header", compiled.decline_header),
    (payload, "checked_header", compiled.decline_header),
    (kafka_batch, "checked_kafka_header", compiled.decline_header),
    (kafka_survey, "kafka_times", compiled.decline_times),
    (validation, "kafka_times", compiled.decline_times),
    (object_count, "count_fields", compiled.decline_message),
    (messages, "read_tuple", compiled.decline_message),
    (messages, "write_tuple", compiled.decline_message),
    (record_set, "write_records", compiled.decline_to_write),
    (fetched, "read_records", compiled.decline),
    (changes, "prepare_append", changes.decline),
)


def is_pure(seed: int) -> bool:
    """Whether the seed's world is one of them."""
    return random.Random(f"{seed} pure").random() < WORLDS


@contextlib.contextmanager
def in_place(seed: int) -> Iterator[None]:
    """While this lasts, no compiled code runs if the seed says so."""
    with contextlib.ExitStack() as stack:
        for module, name, twin in (*DECLINING, *_classes()) if is_pure(seed) else ():
            stack.enter_context(mock.patch.object(module, name, twin))
        yield


def _classes():
    """The producer's classes whose bases are compiled, made anew on those of Python."""
    for module, kind, base in (
        (accumulator, accumulator.PendingBatch, collected.BatchColumns),
        (producer, accumulator.RecordAccumulator, collected.BufferMemory),
    ):
        own = {name: value for name, value in vars(kind).items() if not isinstance(value, MemberDescriptorType)}
        own = {name: value for name, value in own.items() if name not in ("__dict__", "__weakref__")}
        yield module, kind.__name__, type(kind.__name__, (base,), own)
