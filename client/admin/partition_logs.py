"""Implements `Admin.list_logs`: asks each node for its partition logs with their sizes, like Kafka's DescribeLogDirs.

A "stray" log belongs to a partition that is not assigned to its node.
"""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Self

from penstock.client.admin.descriptions import BrokerDescription, BrokerLogs, ClusterDescription, LogDescription
from penstock.client.errors import InvalidRequestError, UnknownTopicError
from penstock.client.network.session import ClientSession
from penstock.protocol.address import address_text
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2 as pb

PAGE_SIZE = 1_000
PAGE_TIMEOUT_MS = 5_000
"""How long a node may take for a page. Then it counts as not answering."""


@dataclass(frozen=True, slots=True)
class ListLogsFilter:
    """The nodes to ask, and the logs to ask for."""

    brokers: tuple[BrokerDescription, ...]
    names: Mapping[bytes, str]
    """The names of all topics, by id."""
    topic_ids: frozenset[bytes] | None
    """List only the logs of these topics. None selects all topics."""
    strays_only: bool

    @classmethod
    def of(
        cls,
        cluster: ClusterDescription,
        node_ids: Iterable[int] | None,
        topics: Iterable[str] | None,
        *,
        strays_only: bool,
    ) -> Self:
        """Make a selection. None selects all. Raises UnknownTopicError, and InvalidRequestError for an unknown node."""
        brokers = {broker.node_id: broker for broker in cluster.brokers}
        chosen_ids = sorted(brokers) if node_ids is None else sorted(set(node_ids))
        if unknown_ids := [node_id for node_id in chosen_ids if node_id not in brokers]:
            text = f"no node {unknown_ids[0]} is registered, only {sorted(brokers)}"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
        names = {topic.topic_id: topic.name for topic in cluster.topics}
        wanted = None if topics is None else _ids(names, topics)
        return cls(tuple(brokers[node_id] for node_id in chosen_ids), names, wanted, strays_only)


def _ids(names: Mapping[bytes, str], topics: Iterable[str]) -> frozenset[bytes]:
    ids = {name: topic_id for topic_id, name in names.items()}
    for name in (wanted := list(topics)):
        if name not in ids:
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {name!r} does not exist", {"topic": name})
    return frozenset(ids[name] for name in wanted)


async def list_logs(session: ClientSession, selection: ListLogsFilter, timeout_ms: int) -> list[BrokerLogs]:
    """Ask all selected nodes at the same time. Return their logs by node."""
    if selection.topic_ids is not None and not selection.topic_ids:  # an empty list in the request would mean all
        return [BrokerLogs(broker.node_id, ()) for broker in selection.brokers]
    calls = (_of_one(session, broker, selection, timeout_ms) for broker in selection.brokers)
    return list(await asyncio.gather(*calls))


async def _of_one(
    session: ClientSession, broker: BrokerDescription, selection: ListLogsFilter, timeout_ms: int
) -> BrokerLogs:
    request = pb.ListLogsRequest(
        page_size=PAGE_SIZE, topic_ids=sorted(selection.topic_ids or ()), strays_only=selection.strays_only
    )
    logs: list[LogDescription] = []
    while True:
        try:
            answer = await session.caller.at_node(
                lambda c: c.cluster.ListLogs,
                request,
                pb.ListLogsResponse,
                (broker.node_id, address_text(broker.host, broker.port)),
                min(timeout_ms, PAGE_TIMEOUT_MS),
            )
        except PenstockError as error:
            if error.reason is not Reason.ACCESS_DENIED or not request.topic_ids or request.sizes_only:
                return BrokerLogs(broker.node_id, (), error)
            request.sizes_only = True  # the right to describe the topics is enough for that
            continue
        logs += [_described(answer.node_id, info, selection.names) for info in answer.logs]
        request.page_token = answer.next_page_token
        if not request.page_token:
            return BrokerLogs(broker.node_id, tuple(logs))


def _described(node_id: int, info: pb.LogInfo, names: Mapping[bytes, str]) -> LogDescription:
    return LogDescription(
        node_id=node_id,
        topic_id=info.topic_id,
        topic=names.get(info.topic_id),
        partition=info.partition,
        log_start_offset=info.log_start_offset,
        log_end_offset=info.log_end_offset,
        high_watermark=info.high_watermark,
        size_bytes=info.size_bytes,
        record_count=info.record_count,
        leader=info.leader,
        stray=info.stray,
        cleaned_offset=info.cleaned_offset,
        dirty_bytes=info.dirty_bytes,
        kept_for=info.kept_for,
        tier_bytes=info.tier_bytes,
        total_bytes=info.total_bytes if info.HasField("total_bytes") else info.size_bytes + info.tier_bytes,
        producer_bytes=info.producer_bytes,
    )
