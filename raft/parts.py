"""Sends a large Raft message in parts, and puts it together again. Pure.

A stream ends when nothing arrives for two seconds, and an election begins after less. gRPC passes on only whole
messages, and a slow link needs longer than that for a megabyte. Each part shows that the sender lives.

Invariant: the parts of a message follow each other on one stream, with no other message between them.
"""

from collections.abc import Iterable, Iterator

from google.protobuf.message import DecodeError

from penstock.internal.v1 import raft_pb2
from penstock.raft.messages import MalformedMessageError

PART_BYTES = 16 * 1024
MAX_WHOLE_BYTES = 16 * 1024 * 1024
"""The size limit of a message, whether it comes in parts or not."""


def split(record: raft_pb2.RaftMessage) -> list[raft_pb2.RaftMessage]:
    """Return the parts of a message. They have its term."""
    data = record.SerializeToString()
    parts = [
        raft_pb2.RaftMessage(term=record.term, part=raft_pb2.MessagePart(data=data[start : start + PART_BYTES]))
        for start in range(0, len(data), PART_BYTES)
    ]
    parts[-1].part.is_last = True
    return parts


class MessageAssembler:
    """Collects the parts that arrive on one stream."""

    def __init__(self) -> None:
        self._data = bytearray()

    def assemble(self, records: Iterable[raft_pb2.RaftMessage]) -> Iterator[raft_pb2.RaftMessage]:
        """Yield what the machine gets: whole messages, and a leader's other parts, which serve as heartbeats.

        Raises MalformedMessageError.
        """
        for record in records:
            if not record.HasField("part"):
                yield record
                continue
            self._data += record.part.data
            if len(self._data) > MAX_WHOLE_BYTES:
                raise MalformedMessageError(f"a consensus message has more than {MAX_WHOLE_BYTES} bytes")
            if record.part.is_last:
                yield self._take_whole()
            elif record.term:  # the only large message of other nodes is a forwarded command, which has no term
                yield record

    def _take_whole(self) -> raft_pb2.RaftMessage:
        data, self._data = bytes(self._data), bytearray()
        try:
            return raft_pb2.RaftMessage.FromString(data)
        except DecodeError as error:
            raise MalformedMessageError("the parts of a consensus message do not make a message") from error
