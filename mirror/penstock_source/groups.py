"""Reads the consumer groups and their committed offsets from a Penstock cluster that is a mirror's source.

A group's offsets are *settled* if no open transaction can still change them. To prove that, its coordinator waits for
open transactions and writes a no-op record. That is too costly for the read of all groups, which happens every few
seconds. So it is done only for groups that are requested by id.
"""

from collections.abc import Collection
from functools import partial

import grpc

from penstock.backup.concurrency import for_each
from penstock.client.admin.calls import AdminCaller
from penstock.client.admin.groups import list_groups
from penstock.client.errors import UnknownGroupError
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.failures import error_of_call
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.records import TopicPartition
from penstock.mirror.source import SourceGroup, SourceOffset
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb

GROUPS_AT_ONCE = 64
SETTLE_MS = 1_000
"""The deadline of the first attempt. The coordinator waits for open transactions until shortly before a deadline."""
_SLOWNESS_FACTOR = 3
"""A later attempt also gets this many times what the earlier ones took, so that a slow source can answer."""


async def read_groups(caller: AdminCaller, group_ids: Collection[str] | None) -> list[SourceGroup]:
    """Return those of these groups that exist, by id. None means all that the user may see. Raises PenstockError."""
    listed = {} if group_ids is not None else {one.group_id: one.members for one in await list_groups(caller, None)}
    groups: dict[str, SourceGroup] = {}

    async def read(group_id: str) -> None:
        try:
            members = listed[group_id] if group_ids is None else await _members(caller, group_id)
            groups[group_id] = await _with_offsets(caller, group_id, members, settled=group_ids is not None)
        except UnknownGroupError:
            return

    wanted = sorted(set(listed if group_ids is None else group_ids))
    await for_each(wanted, read, min(GROUPS_AT_ONCE, len(wanted)))
    return [groups[group_id] for group_id in wanted if group_id in groups]


async def _members(caller: AdminCaller, group_id: str) -> int:
    """Return a group's member count from its coordinator. The group list may be behind, or lack Kafka's members."""
    request = pb.DescribeGroupRequest(group_id=group_id)
    return (await caller.read(lambda c: c.groups.DescribeGroup, request, pb.DescribeGroupResponse)).group.members


async def _with_offsets(caller: AdminCaller, group_id: str, members: int, *, settled: bool) -> SourceGroup:
    """Read a group's offsets from its coordinator, which alone sees transactions. A timeout is retried for longer."""
    request = pb.FetchOffsetsRequest(group_id=group_id, settled=settled)
    clock = caller.open_session().clock
    began_ms = clock.monotonic_ms()

    async def attempt(connection: BrokerConnection, _: object, timeout: float) -> object:  # noqa: ASYNC109 - gRPC's
        if settled:
            timeout = min(timeout, (SETTLE_MS + _SLOWNESS_FACTOR * (clock.monotonic_ms() - began_ms)) / 1000)
        try:
            return await connection.groups.FetchOffsets(request, timeout=timeout)
        except grpc.aio.AioRpcError as failure:
            if error_of_call(failure, write=False).reason is Reason.GROUP_IN_TRANSACTION:
                request.settled = False  # the next attempt reads the offsets as they are
            raise

    policy = CallRetryPolicy(caller.timeout_ms, caller.timeout_ms) if settled else CallRetryPolicy(caller.timeout_ms)
    answer = await caller.call_any_cluster(lambda c: partial(attempt, c), request, pb.FetchOffsetsResponse, policy)
    offsets = {
        TopicPartition(one.topic, one.partition): SourceOffset(one.committed.offset, one.committed.metadata)
        for one in answer.offsets
    }
    single_run = answer.single_run if answer.HasField("single_run") else None
    return SourceGroup(group_id, members, offsets, request.settled, single_run)
