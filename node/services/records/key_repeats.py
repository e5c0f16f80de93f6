"""Recognizes an append by key that repeats a request id, and refuses one that is another change (rule 131).

An id belongs to its key, and its batch has a `key_stamp`. Below KEY_REQUEST_LEVEL it has the stamp of Publish instead,
which is the only one that older nodes look for. A leader always looks for both. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

from penstock.node.partitions.keys.led_log import LedLog
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys.rounds import Round, Rounds, settle_all
from penstock.node.services.records.repeats import content_of, reused, stored_records
from penstock.node.services.records.shared_batches import Records
from penstock.protocol.batch import ProducerStamp, request_stamp
from penstock.protocol.errors import PenstockError
from penstock.protocol.key_stamp import has_expected_absent, have_same_values, key_stamp
from penstock.raft.metadata.command import KEY_REQUEST_LEVEL, check_level
from penstock.raft.metadata.image import MetadataImage
from penstock.storage.producers import DuplicateBatch
from penstock.v1.key_service_pb2 import AppendToKeyRequest

RAISE_TIMEOUT_S, RAISE_PAUSE_S = 1.0, 10.0
"""How long appends wait for the controller to raise the feature level, and how long none does after a failure."""


class KeyRequestLevel:
    """Raises the cluster to KEY_REQUEST_LEVEL when an append first needs that. No append fails because of it."""

    def __init__(
        self, image: Callable[[], MetadataImage], require_level: Callable[[int, float], Awaitable[object]]
    ) -> None:
        self._image, self._require_level = image, require_level
        self._is_raised, self._retry_s = False, -math.inf
        self._attempts = Rounds[None, None, None](self._raise)

    async def is_reached(self) -> bool:
        """Return whether every node that may ever lead knows a `key_stamp`."""
        if self._image().feature_level >= KEY_REQUEST_LEVEL:
            return True
        await self._attempts.join(None, None)
        return self._is_raised

    async def _raise(self, _: None, waiting: Round[None, None]) -> None:
        with suppress(PenstockError):
            check_level(self._image(), KEY_REQUEST_LEVEL)
            if not self._is_raised and loop_s() >= self._retry_s:
                self._retry_s = loop_s() + RAISE_PAUSE_S
                await self._require_level(KEY_REQUEST_LEVEL, RAISE_TIMEOUT_S)
                self._is_raised = True
        settle_all(waiting, None)

    async def close(self) -> None:
        """End an attempt that is under way."""
        await self._attempts.close()


class Original(NamedTuple):
    """A batch in the log that has the request id of a call."""

    stamp: ProducerStamp
    offsets: DuplicateBatch


class KeyRequest:
    """A call with a request id, at its leader."""

    def __init__(self, log: LedLog, request: AppendToKeyRequest, records: Records, *, has_key_stamp: bool) -> None:
        self._log, self._key, self._id = log, request.key, request.request_id
        self._expected = request.expected_offset if request.HasField("expected_offset") else None
        self._values = [content_of(record)[1] for record in records]
        self._of_key = key_stamp(self._key, self._id, self._values, expects_absent=self._expected is None)
        self._of_publish = request_stamp(self._id)
        self.stamp = self._of_key if has_key_stamp else self._of_publish
        """The stamp of the call's own batch."""
        self._foreign: Original | None = None
        """A batch with the stamp of Publish that has turned out to be of other keys."""

    async def recall(self) -> None:
        """Load what `original` needs, so that it reads no disk."""
        await self._log.partition.recall_producer(self._of_key.producer_id, self._of_publish.producer_id)

    def original(self) -> Original | None:
        """Return the batch that this call may repeat, committed or not. Raises NOT_LEADER and STALE_LEADER_EPOCH."""
        if (of_key := self._stored(self._of_key)) is not None:
            return of_key
        found = self._stored(self._of_publish)
        return found if found and found.stamp == self._of_publish and found != self._foreign else None

    def _stored(self, stamp: ProducerStamp) -> Original | None:
        batch = self._log.partition.latest_batch_of(stamp.producer_id, stamp.producer_epoch, self._log.leader_epoch)
        if batch is None:
            return None
        offsets = DuplicateBatch(batch.base_offset, batch.last_offset)
        return Original(stamp._replace(base_sequence=batch.base_sequence), offsets)

    async def repeats(self, original: Original) -> bool:
        """Return whether the call gets the result of a committed batch. False: that is of other keys.

        Raises INVALID_ARGUMENT if the call is another change of the key, and a retriable error if that is not known.
        """
        span = range(original.offsets.base_offset, original.offsets.last_offset + 1)
        if original.stamp != self._of_publish:
            is_same, was_absent = have_same_values(original.stamp, self._of_key), has_expected_absent(original.stamp)
        else:  # only the records tell, as far as the log has them
            stored = await stored_records(self._log.partition, self._log.leader_epoch, span)
            if stored and all(key != self._key for _, (key, _) in stored):
                if self.stamp == self._of_publish:
                    raise self._reused(original, "this call has another key, and the cluster is not upgraded yet")
                self._foreign = original
                return False
            values = dict(zip(span, self._values, strict=False))
            is_same, was_absent = all(content == (self._key, values.get(at)) for at, content in stored), True
        if len(self._values) != len(span):
            raise self._reused(original, f"this call has {len(self._values)}")
        expects_later = not was_absent if self._expected is None else self._expected >= span.start
        if expects_later and not is_same:
            raise self._reused(original, "this call has other values, and expects a later state of the key")
        return True

    def _reused(self, original: Original, how: str) -> PenstockError:
        return reused(self._log.partition, self._id, original.offsets, how)
