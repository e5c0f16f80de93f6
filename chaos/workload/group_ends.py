"""Compares a group's committed offsets with the ends of the logs, at the end of a run, in a healthy cluster."""

from collections.abc import Sequence

import grpc

from penstock.chaos.workload.options import Access
from penstock.chaos.workload.process import Process
from penstock.client import Admin, PenstockError
from penstock.v1 import group_service_pb2 as pb
from penstock.v1 import group_service_pb2_grpc

TIMEOUT_S = 5.0
type Unread = list[tuple[str, int, int, int]]
"""Topic, partition, committed offset and end."""


class GroupEnds:
    """Compares one group's committed offsets with the ends of the logs."""

    def __init__(self, access: Access, group: str, topics: Sequence[str]) -> None:
        self._access = access
        self._group = group
        self._topics = topics

    async def unread(self) -> Unread | None:
        """Return the partitions that the group has not committed to the end; None without an answer."""
        committed = await self.committed()
        if committed is None:
            return None
        behind: Unread = []
        try:
            async with Admin(
                self._access.bootstrap, timeout_ms=int(TIMEOUT_S * 1000), address_map=self._access.address_map
            ) as admin:
                for topic in self._topics:
                    for end in await admin.list_offsets(topic, "latest", isolation="read_uncommitted"):
                        position = committed.get((topic, end.partition), 0)
                        if position < end.offset:
                            behind.append((topic, end.partition, position, end.offset))
        except PenstockError:
            return None
        return behind

    async def committed(self) -> dict[tuple[str, int], int] | None:
        """Return the committed offsets; None without an answer."""
        for advertised in self._access.bootstrap.split(","):
            address = self._access.address_map.get(advertised, advertised)
            async with grpc.aio.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
                stub = group_service_pb2_grpc.GroupServiceStub(channel)
                try:
                    answer = await stub.FetchOffsets(pb.FetchOffsetsRequest(group_id=self._group), timeout=TIMEOUT_S)
                except grpc.aio.AioRpcError:
                    continue
                return {(one.topic, one.partition): one.committed.offset for one in answer.offsets}
        return None

    async def note_committed(self, process: Process) -> None:
        """Record the committed offsets in the history, if there is an answer."""
        began = process.recorder.now()
        for (topic, partition), offset in sorted((await self.committed() or {}).items()):
            where = {"group": self._group, "topic": topic, "partition": partition}
            process.recorder.read(process.name, "group_offset", began, offset=offset, **where)
