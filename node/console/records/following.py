"""Keeps the positions of somebody who follows a topic live, and names the records that are missed. Pure.

A position passes only offsets that were read, or that a gap has named.
"""

from collections.abc import Mapping

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.consumer_service_pb2 import FoundOffset

UNKNOWN = -1
MAX_GAPS = 20
"""How many gaps a response names one by one."""


class Follower:
    """The positions during one call."""

    def __init__(self, topic_id: bytes, partitions: int, last: pb.FollowedPositions | None) -> None:
        """`last` is None in the first call. Raises INVALID_ARGUMENT."""
        self._is_first = last is None
        self._gaps: list[str] = []
        self.positions = pb.FollowedPositions(topic_id=topic_id)
        if last is not None and last.topic_id == topic_id:
            if len(last.offsets) != len(last.leader_epochs):
                raise PenstockError(Reason.INVALID_ARGUMENT, "each position needs an offset and a leader epoch")
            self.positions.CopyFrom(last)
        elif last is not None:
            self._gaps.append("The topic was deleted and created again. Its last records before that may be missing.")
        added = partitions - len(self.positions.offsets)  # all of their records are new
        self.positions.offsets.extend([UNKNOWN if self._is_first else 0] * added)
        self.positions.leader_epochs.extend([0] * added)

    def spans(self, ends: Mapping[int, FoundOffset], from_offset: int) -> list[pb.RecordSpan]:
        """Take the ends of the partitions whose leaders have answered, and return what is to be read, in turn."""
        offsets, epochs = self.positions.offsets, self.positions.leader_epochs
        for partition, found in ends.items():
            end = found.last_stable_offset
            if offsets[partition] == UNKNOWN:
                if not self._is_first and end:
                    self._gaps.append(
                        f"Partition {partition} did not answer at first. It is followed from offset {end:,} on."
                    )
                offsets[partition] = end
            elif found.leader_epoch > epochs[partition] and end < offsets[partition]:
                self._gaps.append(
                    f"Partition {partition} has lost its records from offset {end:,} on. "
                    "It is followed from there, and new records before that may be missing."
                )
                offsets[partition] = end
            epochs[partition] = max(epochs[partition], found.leader_epoch)
        in_turn = sorted(ends, key=lambda partition: (partition - self.positions.next_partition) % len(offsets))
        ranges = ((p, max(offsets[p], from_offset), ends[p].last_stable_offset) for p in in_turn)
        return [pb.RecordSpan(partition=p, start=start, end=end) for p, start, end in ranges if start < end]

    def advance(self, partition: int, offset: int, deleted: range) -> None:
        """Note that a partition was read up to an offset, but for a range that was deleted before."""
        self.positions.offsets[partition] = offset
        if deleted := range(deleted.start, min(deleted.stop, offset)):
            offsets = f"Offsets {deleted[0]:,} to {deleted[-1]:,} of partition {partition}"
            self._gaps.append(f"{offsets} were deleted before they were read.")

    @property
    def gaps(self) -> list[str]:
        """What was missed, in words."""
        more = len(self._gaps) - MAX_GAPS
        return self._gaps[:MAX_GAPS] + [f"Further partitions with such a gap: {more:,}."] * (more > 0)
