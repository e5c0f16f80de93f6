"""Reads the source's consumer groups, many at a time.

To show that a group is settled, its coordinator waits for open transactions and writes a record without effect. All
groups are read every few seconds. So only those that are asked for by id are shown to be settled.
"""

from collections.abc import Collection

from penstock.client.admin.calls import AdminCaller
from penstock.client.admin.groups import list_groups
from penstock.client.backup.concurrency import for_each
from penstock.client.errors import UnknownGroupError
from penstock.client.mirror.source import SourceGroup, SourceOffset
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.records import TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.v1 import group_service_pb2 as pb

GROUPS_AT_ONCE = 64
SETTLE_MS = 1_000
"""How long a group's transactions are waited for."""


async def read_groups(caller: AdminCaller, group_ids: Collection[str] | None) -> list[SourceGroup]:
    """Return those of these groups that exist, by id. None: all that the user may see. Raises PenstockError."""
    listed = {} if group_ids is not None else {one.group_id: one.members for one in await list_groups(caller, None)}
    found: dict[str, SourceGroup] = {}

    async def read(group_id: str) -> None:
        try:
            members = listed[group_id] if group_ids is None else await _members(caller, group_id)
            found[group_id] = await _with_offsets(caller, group_id, members, settled=group_ids is not None)
        except UnknownGroupError:
            return

    wanted = sorted(set(listed if group_ids is None else group_ids))
    await for_each(wanted, read, min(GROUPS_AT_ONCE, len(wanted)))
    return [found[group_id] for group_id in wanted if group_id in found]


async def _members(caller: AdminCaller, group_id: str) -> int:
    """Ask the coordinator. The list may be behind, and lacks some of Kafka's members if that does not answer."""
    request = pb.DescribeGroupRequest(group_id=group_id)
    return (await caller.read(lambda c: c.groups.DescribeGroup, request, pb.DescribeGroupResponse)).group.members


async def _with_offsets(caller: AdminCaller, group_id: str, members: int, *, settled: bool) -> SourceGroup:
    request = pb.FetchOffsetsRequest(group_id=group_id, settled=settled)
    policy = CallRetryPolicy(SETTLE_MS if settled else caller.timeout_ms)
    try:
        answer = await caller.call_any_cluster(
            lambda c: c.groups.FetchOffsets, request, pb.FetchOffsetsResponse, policy
        )
    except PenstockError:
        if not settled:
            raise
        return await _with_offsets(caller, group_id, members, settled=False)  # if no transaction is the cause, it fails
    offsets = {
        TopicPartition(one.topic, one.partition): SourceOffset(one.committed.offset, one.committed.metadata)
        for one in answer.offsets
    }
    return SourceGroup(group_id, members, offsets, settled)
