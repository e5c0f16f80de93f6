"""The requests of `Admin` about the cluster and its brokers, and the descriptions that it builds from the responses.

A node is a broker, and its store is its partition data on disk. Voters are the nodes of the controller quorum. To
"reserve" a downtime keeps other nodes from being allowed to go offline meanwhile. `caller.version` is the highest
metadata version that the client has seen.
"""

import asyncio
from collections.abc import Iterable
from dataclasses import fields, replace
from functools import partial
from operator import attrgetter
from typing import Any

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.admin.descriptions import (
    BrokerDescription,
    BrokerListener,
    BrokerUsage,
    ClusterDescription,
    DamagedRange,
    HealthProblem,
    HealthReport,
    StoreRoom,
    VoterChange,
)
from penstock.client.admin.reassignments import DowntimeCheck
from penstock.client.admin.topic_requests import topic_of
from penstock.client.errors import InvalidRequestError
from penstock.protocol.address import address_text
from penstock.protocol.errors import PenstockError
from penstock.protocol.health import NOTHING_KNOWN
from penstock.protocol.reasons import Reason
from penstock.protocol.topology import ClusterTopology
from penstock.v1 import cluster_service_pb2, common_pb2

USAGE_TIMEOUT_MS = 5_000
"""How long a node may take to report its usage. Then it counts as not answering."""
_DURABILITY = {
    common_pb2.DURABILITY_COMMIT: "commit",
    common_pb2.DURABILITY_INTERVAL: "interval",
    common_pb2.DURABILITY_OS: "os",
}
_STORE_STATES = {
    common_pb2.STORE_STATE_OK: "ok",
    common_pb2.STORE_STATE_NEARLY_FULL: "nearly-full",
    common_pb2.STORE_STATE_FULL: "full",
}


async def describe_cluster(caller: AdminCaller) -> ClusterDescription:
    """See `Admin.describe_cluster`."""
    answer = await caller.read(
        lambda c: c.cluster.GetMetadata,
        cluster_service_pb2.GetMetadataRequest(min_metadata_version=caller.version),
        cluster_service_pb2.GetMetadataResponse,
    )
    metadata = answer.metadata
    return ClusterDescription(
        metadata.cluster_id,
        metadata.metadata_version,
        metadata.controller if metadata.HasField("controller") else None,
        metadata.feature_level,
        tuple(_broker(broker) for broker in metadata.brokers),
        tuple(topic_of(topic) for topic in metadata.topics),
        change_of(metadata),
        metadata.cluster_uuid,
        metadata.copy_bytes_per_second if metadata.HasField("copy_bytes_per_second") else None,
    )


async def list_brokers(caller: AdminCaller) -> list[BrokerDescription]:
    """See `Admin.list_brokers`."""
    brokers: list[BrokerDescription] = []
    token = ""
    while True:
        answer = await caller.read(
            lambda c: c.cluster.ListBrokers,
            cluster_service_pb2.ListBrokersRequest(page_size=PAGE_SIZE, page_token=token),
            cluster_service_pb2.ListBrokersResponse,
        )
        brokers += [_broker(broker) for broker in answer.brokers]
        token = answer.next_page_token
        if not token:
            return brokers


async def health(caller: AdminCaller) -> HealthReport:
    """See `Admin.health`."""
    answer = await caller.read(
        lambda c: c.cluster.GetHealth,
        cluster_service_pb2.GetHealthRequest(min_metadata_version=caller.version),
        cluster_service_pb2.GetHealthResponse,
    )
    problems, warnings = (tuple(map(HealthProblem.of, found)) for found in (answer.problems, answer.warnings))
    report = HealthReport(answer.healthy, problems, answer.metadata_version, warnings)
    if not answer.HasField("tiers_verified_ms"):
        return report
    return replace(
        report, tiers_verified_ms=answer.tiers_verified_ms, tiers_verify_began_ms=answer.tiers_verify_began_ms
    )


async def check_downtime(
    caller: AdminCaller, request: cluster_service_pb2.CheckDowntimeRequest
) -> cluster_service_pb2.CheckDowntimeResponse:
    """Ask any node whether a node or a machine may go offline.

    If the node that answers may be cut off, ask all nodes and use the best answer.
    """
    response_type, timeout_ms = cluster_service_pb2.CheckDowntimeResponse, min(caller.timeout_ms, USAGE_TIMEOUT_MS)
    request.min_metadata_version, request.request_id = caller.version, caller.open_session().unique()
    answer = await caller.read(lambda c: c.cluster.CheckDowntime, request, response_type)
    # NOTHING_KNOWN is the objection of a node that knows no controller, and so may be cut off.
    if NOTHING_KNOWN not in answer.objections:
        return answer
    call_at = partial(caller.open_session().caller.once, lambda c: c.cluster.CheckDowntime, request, response_type)
    calls = [call_at(address_text(one.host, one.port), timeout_ms) for one in await list_brokers(caller)]
    answers = [
        answer,
        *(one for one in await asyncio.gather(*calls, return_exceptions=True) if isinstance(one, response_type)),
    ]
    # Prefer a node that is not cut off, then the longest reservation.
    return max(answers, key=lambda one: (NOTHING_KNOWN not in one.objections, one.reserved_ms))


def downtime_of(
    request: cluster_service_pb2.CheckDowntimeRequest, answer: cluster_service_pb2.CheckDowntimeResponse
) -> DowntimeCheck:
    """Convert the response of CheckDowntime to the result of `Admin.check_downtime`."""
    check = DowntimeCheck(
        request.node_id,
        tuple(answer.objections),
        tuple(answer.single_replicas),
        under_min_isr=tuple(answer.under_min_isr),
    )
    return replace(check, reserved_ms=answer.reserved_ms)


async def release_downtime(caller: AdminCaller, node_id: int, machine: str) -> bool:
    """See `Admin.release_downtime`."""
    request = cluster_service_pb2.ReleaseDowntimeRequest(node_id=node_id, machine=machine)
    response_type = cluster_service_pb2.ReleaseDowntimeResponse
    answer = await caller.change(lambda c: c.cluster.ReleaseDowntime, request, response_type, repeatable=True)
    return answer.released


async def set_copy_throttle(caller: AdminCaller, bytes_per_second: int | None) -> None:
    """See `Admin.set_copy_throttle`."""
    if bytes_per_second is not None and not 0 <= bytes_per_second < 2**64:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{bytes_per_second} bytes a second are not in 0..2**64-1")
    request = cluster_service_pb2.SetCopyThrottleRequest(bytes_per_second=bytes_per_second)
    returns = cluster_service_pb2.SetCopyThrottleResponse
    await caller.change(lambda c: c.cluster.SetCopyThrottle, request, returns, repeatable=False)


async def undrain_broker(caller: AdminCaller, node_id: int, address: str, *, validate_only: bool) -> bool:
    """See `Admin.undrain_broker`."""
    request = cluster_service_pb2.UndrainBrokerRequest(
        node_id=node_id, validate_only=validate_only, min_metadata_version=caller.version
    )
    answer = await ask_node(caller, (node_id, address), "UndrainBroker", request, write=not validate_only)
    caller.version = max(caller.version, answer.metadata_version)
    return bool(answer.was_draining)


def address_of(brokers: Iterable[BrokerDescription], node_id: int) -> str:
    """Return the address of a node. Raises InvalidRequestError for an unknown one."""
    by_id = {broker.node_id: broker for broker in brokers}
    if node_id not in by_id:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"no node {node_id} is registered, only {sorted(by_id)}")
    return address_text(by_id[node_id].host, by_id[node_id].port)


async def compact_store(caller: AdminCaller, node_id: int, address: str, *, validate_only: bool) -> StoreRoom:
    """See `Admin.compact_store`."""
    request = cluster_service_pb2.CompactStoreRequest(validate_only=validate_only)
    answer = await ask_node(caller, (node_id, address), "CompactStore", request, write=not validate_only)
    return StoreRoom(answer.node_id, answer.used_bytes, answer.disk_bytes)


async def ask_node(caller: AdminCaller, node: tuple[int, str], method: str, request: Any, *, write: bool) -> Any:
    """Make a call of ClusterService that the node with this id and address must answer itself."""
    rpc, returns = attrgetter(f"cluster.{method}"), vars(cluster_service_pb2)[f"{method}Response"]
    return await caller.open_session().caller.at_node(rpc, request, returns, node, caller.timeout_ms, write=write)


def ranges_of(found: Iterable[cluster_service_pb2.DamagedRange]) -> tuple[DamagedRange, ...]:
    """Return the damaged ranges of an answer."""
    return tuple(DamagedRange(*(getattr(one, field.name) for field in fields(DamagedRange))) for one in found)


async def usage_of(caller: AdminCaller, broker: BrokerDescription) -> BrokerUsage:
    """Ask a node what its process uses. If it does not answer, the result has an `error`."""
    session, address = caller.open_session(), address_text(broker.host, broker.port)
    address_errors: list[PenstockError] = []
    try:
        answer = await session.caller.at_node(
            lambda c: c.cluster.GetBrokerUsage,
            cluster_service_pb2.GetBrokerUsageRequest(),
            cluster_service_pb2.GetBrokerUsageResponse,
            (broker.node_id, address),
            min(caller.timeout_ms, USAGE_TIMEOUT_MS),
            on_detour=address_errors.append,  # gets the error of the node's own address, before another way is tried
        )
    except PenstockError as error:
        return BrokerUsage(broker.node_id, None, None, None, error, address_error=next(iter(address_errors), None))
    usage = BrokerUsage(broker.node_id, answer.cpu_time_ms, answer.resident_bytes, answer.uptime_ms)
    return replace(
        usage,
        address_error=next(iter(address_errors), None),
        store_state=_STORE_STATES.get(answer.store_state, str(answer.store_state)),
        store_used_bytes=answer.store_used_bytes,
        store_capacity_bytes=answer.store_capacity_bytes,
        store_disk_bytes=answer.store_disk_bytes,
        disk_free_bytes=answer.disk_free_bytes,
        retention_paused=answer.retention_paused,
        store_checked_ms=answer.store_checked_ms or None,
    )


async def change_voters(caller: AdminCaller, node_id: int, *, voter: bool, validate_only: bool) -> None:
    """Begin to add a node to the voters, or to remove it from them."""
    await caller.change(
        lambda c: c.cluster.ChangeVoters,
        cluster_service_pb2.ChangeVotersRequest(node_id=node_id, voter=voter, validate_only=validate_only),
        cluster_service_pb2.ChangeVotersResponse,
        repeatable=True,
    )


def _broker(broker: cluster_service_pb2.Broker) -> BrokerDescription:
    return BrokerDescription(
        node_id=broker.node_id,
        host=broker.host,
        port=broker.port,
        rack=broker.rack,
        machine=broker.machine,
        kafka_address=broker.kafka_address,
        listeners=tuple(BrokerListener(one.name, one.address, one.kafka_address) for one in broker.listeners),
        node_epoch=broker.node_epoch,
        fenced=broker.fenced,
        durability=_DURABILITY.get(broker.durability, str(broker.durability)),
        voter=broker.voter,
        version=broker.version,
        store_state=_STORE_STATES.get(broker.store_state),
        draining=broker.draining,
        commit=broker.commit or None,
    )


def nodes_on_machine(cluster: ClusterDescription, machine: str) -> list[int]:
    """Return the ids of a machine's nodes. Raises InvalidRequestError if it has none."""
    topology = ClusterTopology.of(cluster.brokers)
    node_ids = topology.nodes_on(machine)
    if not node_ids:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, topology.unknown_machine_text(machine))
    return node_ids


def change_of(metadata: cluster_service_pb2.ClusterMetadata) -> VoterChange | None:
    """Return the change of a voter that is in progress."""
    if not metadata.HasField("voter_change"):
        return None
    return VoterChange(metadata.voter_change.node_id, metadata.voter_change.voter)
