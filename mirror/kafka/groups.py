"""Reads the consumer groups of a Kafka cluster for a mirror: how many members they have, and then their offsets."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from penstock.client.records import TopicPartition
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka.cluster import Cluster, chunks, together
from penstock.mirror.kafka.messages import (
    CONSUMER_GROUP_DESCRIBE,
    DESCRIBE_GROUPS,
    FIND_COORDINATOR,
    LIST_GROUPS,
    OFFSET_FETCH,
    STREAMS_GROUP_DESCRIBE,
    ErrorCode,
    error_text,
    shown,
)
from penstock.mirror.source import SourceGroup, SourceOffset
from penstock.protocol.address import Address

GROUPS_PER_REQUEST = 200
MAX_PROBED_OFFSETS = 20_000
"""To find offsets in open transactions, the mirror also asks for each partition in which a group has no offset yet.
If (groups - 1) * partitions exceeds this limit, it does so only in topics where the group already has offsets."""
RETRY_PAUSES_S = (0.1, 0.4, 1.0)
"""The pauses between attempts while a coordinator moves or loads."""
SHARE = "share"
_OFFSETS_TOPIC = "__consumer_offsets"
_CONSUMING = {"", "consumer", "streams"}
"""The protocol types of consumer groups. A group that only has offsets has the empty type."""
_BATCHED_COORDINATORS_SINCE, _STABLE_SINCE, _BATCHED_OFFSETS_SINCE = 4, 7, 8
"""The first version of FindCoordinator for many groups, and of OffsetFetch with `require_stable` and many groups."""

type _Wanted = Mapping[str, Sequence[int]] | None
"""The wanted partitions by topic. None means all that have an offset."""


class ListedGroup(NamedTuple):
    """A group of any kind."""

    coordinator: Address
    protocol_type: str


@dataclass(slots=True)
class _Offsets:
    committed: dict[TopicPartition, SourceOffset] = field(default_factory=dict)
    is_stable: bool = True  # no open transaction has offsets for the group


class _CoordinatorError(SourceUnavailableError):
    """A coordinator answered, but not with the groups."""


async def read_groups(cluster: Cluster, group_ids: Collection[str] | None) -> list[SourceGroup]:
    """See `MirrorSource.groups`."""
    for pause_s in RETRY_PAUSES_S:
        try:
            return await _read_groups(cluster, group_ids)
        except _CoordinatorError:
            await asyncio.sleep(pause_s)
    return await _read_groups(cluster, group_ids)


async def _read_groups(cluster: Cluster, group_ids: Collection[str] | None) -> list[SourceGroup]:
    if group_ids is None:
        topics, listed = dict(cluster.topics), await list_groups(cluster)
        coordinators = {name: one.coordinator for name, one in listed.items() if one.protocol_type in _CONSUMING}
    else:
        topics = {name: one for name, one in (await cluster.metadata(None)).topics.items() if not one.is_internal}
        coordinators = await _find_coordinators(cluster, sorted(set(group_ids)))
    names_by_address: dict[Address, list[str]] = {}
    for name, address in coordinators.items():
        names_by_address.setdefault(address, []).append(name)
    partitions = {name: list(topic.leaders) for name, topic in topics.items() if topic.leaders}
    probes_all = (len(coordinators) - 1) * sum(map(len, partitions.values())) <= MAX_PROBED_OFFSETS
    readers = [_Coordinator(cluster, address, partitions, probes_all=probes_all) for address in names_by_address]
    per_broker = await together(
        reader.read(some) for reader, some in zip(readers, names_by_address.values(), strict=True)
    )
    return sorted((group for some in per_broker for group in some), key=lambda group: group.group_id)


async def list_groups(cluster: Cluster) -> dict[str, ListedGroup]:
    """Return all groups that the user may see.

    Each broker lists the groups that it coordinates, so groups without a coordinator would be missed silently. To
    detect that, the leaders of `__consumer_offsets` are checked, if the user may describe that topic.
    """
    before = (await cluster.metadata([_OFFSETS_TOPIC])).topics.get(_OFFSETS_TOPIC)
    brokers = dict(cluster.addresses)
    responses = await together(cluster.brokers.call(address, LIST_GROUPS, {}) for address in brokers.values())
    groups: dict[str, ListedGroup] = {}
    for address, response in zip(brokers.values(), responses, strict=True):
        if response.error_code:
            raise _CoordinatorError(f"{address} did not list its groups: {error_text(response.error_code)}")
        groups |= {group.group_id: ListedGroup(address, group.protocol_type) for group in response.groups}
    if before is not None and before.leaders:
        after = (await cluster.metadata([_OFFSETS_TOPIC])).topics.get(_OFFSETS_TOPIC)
        if after != before or any(leader.node_id not in brokers for leader in before.leaders.values()):
            raise _CoordinatorError(f"some groups have no coordinator: a partition of {_OFFSETS_TOPIC} has no leader")
    return groups


async def _find_coordinators(cluster: Cluster, names: Sequence[str]) -> dict[str, Address]:
    version = await cluster.brokers.version(cluster.any_address, FIND_COORDINATOR)
    is_batched = (version or 0) >= _BATCHED_COORDINATORS_SINCE
    addresses = {}
    for chunk in chunks(names, GROUPS_PER_REQUEST if is_batched else 1):
        response = await cluster.call_any(FIND_COORDINATOR, {"key": chunk[0], "coordinator_keys": list(chunk)})
        answers = {one.key: one for one in response.coordinators} if is_batched else {chunk[0]: response}
        for name in chunk:
            answer = _checked(name, answers.get(name))
            addresses[name] = Address(answer.host, answer.port)
    return addresses


def _checked(name: str, answer: Any, *allowed: int) -> Any:
    if answer is None:
        raise _CoordinatorError(f"the source left group {shown(name)} out of its answer")
    if answer.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED:
        raise MirrorError(
            f"the mirror cannot read group {shown(name)}: its user needs DESCRIBE on the group at the source"
        )
    if answer.error_code and answer.error_code not in allowed:
        raise _CoordinatorError(f"the source did not tell group {shown(name)}: {error_text(answer.error_code)}")
    return answer


class _Coordinator:
    """Reads the groups of one broker."""

    def __init__(
        self, cluster: Cluster, address: Address, partitions: Mapping[str, Sequence[int]], *, probes_all: bool
    ) -> None:
        self._brokers = cluster.brokers
        self._address = address
        self._partitions = partitions
        self._probes_all = probes_all

    async def read(self, names: Sequence[str]) -> list[SourceGroup]:
        return [group for some in chunks(names, GROUPS_PER_REQUEST) for group in await self._read(some)]

    async def _read(self, names: Sequence[str]) -> list[SourceGroup]:
        members = await self._members(names)
        offsets = await self._offsets(dict.fromkeys(names), is_stable=True)
        names = [name for name in names if name in members or offsets[name].committed or not offsets[name].is_stable]
        # A request for all offsets of a group does not reveal an open transaction with a partition's first offset.
        if (await self._brokers.version(self._address, OFFSET_FETCH) or 0) >= _STABLE_SINCE:
            probes = {name: wanted for name in names if (wanted := self._without_offset(offsets[name]))}
            for name, more in (await self._offsets(probes, is_stable=True)).items():
                offsets[name].committed |= more.committed
                offsets[name].is_stable &= more.is_stable
        unstable = {name: None for name in names if not offsets[name].is_stable}
        for name, latest in (await self._offsets(unstable, is_stable=False)).items():
            offsets[name].committed |= latest.committed
        # A group with offsets that no request described has just begun, or changed its protocol.
        return [
            SourceGroup(
                name, members.get(name, 0), offsets[name].committed, offsets[name].is_stable and name in members
            )
            for name in names
        ]

    def _without_offset(self, offsets: _Offsets) -> dict[str, list[int]]:
        topics = self._partitions if self._probes_all else {one.topic for one in offsets.committed}
        lacking = {
            topic: [index for index in self._partitions.get(topic, ()) if (topic, index) not in offsets.committed]
            for topic in topics
        }
        return {topic: indexes for topic, indexes in lacking.items() if indexes}

    async def _members(self, names: Sequence[str]) -> dict[str, int]:
        """Count the members of the consumer groups among these. Each protocol has a request of its own."""
        member_counts: dict[str, int] = {}
        absent = (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION)
        for api in (DESCRIBE_GROUPS, CONSUMER_GROUP_DESCRIBE, STREAMS_GROUP_DESCRIBE):
            if not names or (api is not DESCRIBE_GROUPS and await self._brokers.version(self._address, api) is None):
                continue
            response = await self._brokers.call(self._address, api, {"groups": list(names)})
            answers, undescribed = {group.group_id: group for group in response.groups}, []
            for name in names:
                group = _checked(name, answers.get(name), ErrorCode.TOPIC_AUTHORIZATION_FAILED, *absent)
                if group.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                    member_counts[name] = 1  # at least: a member has a topic that the user may not see
                elif group.error_code or group.group_state == "Dead":
                    undescribed.append(name)
                elif getattr(group, "protocol_type", "") in _CONSUMING:
                    member_counts[name] = len(group.members)
            names = undescribed
        return member_counts

    async def _offsets(self, wanted: Mapping[str, _Wanted], *, is_stable: bool) -> dict[str, _Offsets]:
        if not wanted:
            return {}
        is_batched = (await self._brokers.version(self._address, OFFSET_FETCH) or 0) >= _BATCHED_OFFSETS_SINCE
        groups = [{"group_id": name, "topics": _topics(partitions)} for name, partitions in wanted.items()]
        answers: dict[Any, Any] = {}
        for fields in [{"groups": groups}] if is_batched else groups:
            response = await self._brokers.call(self._address, OFFSET_FETCH, {**fields, "require_stable": is_stable})
            answers |= {one.group_id: one for one in response.groups} if is_batched else {fields["group_id"]: response}
        return {name: _offsets_of(name, answers.get(name)) for name in wanted}


def _topics(wanted: _Wanted) -> list[dict[str, Any]] | None:
    return None if wanted is None else [{"name": name, "partition_indexes": some} for name, some in wanted.items()]


def _offsets_of(name: str, answer: Any) -> _Offsets:
    answer = _checked(name, answer, ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSTABLE_OFFSET_COMMIT)
    offsets = _Offsets(is_stable=answer.error_code != ErrorCode.UNSTABLE_OFFSET_COMMIT)  # as Penstock reports it
    ignored_errors = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    for topic in answer.topics or ():
        for one in topic.partitions:
            if one.error_code == ErrorCode.UNSTABLE_OFFSET_COMMIT:
                offsets.is_stable = False
            elif not _checked(name, one, *ignored_errors).error_code and one.committed_offset >= 0:
                partition = TopicPartition(topic.name, one.partition_index)
                offsets.committed[partition] = SourceOffset(one.committed_offset, one.metadata or "")
    return offsets
