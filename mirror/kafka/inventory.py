"""Reads the rest of what a mirror needs to know of a Kafka cluster, besides records and groups.

That is the sizes of logs, offsets by time, ACLs, and a list of what the mirror does not copy, such as quotas.
"""

import contextlib
from collections.abc import Awaitable, Collection, Iterable, Mapping, Sequence
from typing import Any

from penstock.client.admin.access import Acl
from penstock.client.records import TopicPartition
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka.cluster import Cluster, time_limit, together
from penstock.mirror.kafka.groups import SHARE, list_groups
from penstock.mirror.kafka.messages import (
    DESCRIBE_ACLS,
    DESCRIBE_CLIENT_QUOTAS,
    DESCRIBE_CLUSTER,
    DESCRIBE_LOG_DIRS,
    DESCRIBE_USER_SCRAM_CREDENTIALS,
    LIST_LOCAL_OFFSETS,
    LIST_OFFSETS,
    LIST_TRANSACTIONS,
    ErrorCode,
    Fields,
    error_text,
    shown,
)
from penstock.protocol.address import Address

OPTIONAL_TIMEOUT_S = 10.0
"""The timeout of a request that the mirror can do without."""
MAX_SHOWN_NAMES = 5

# Kafka's numbers
_LATEST, _EARLIEST, _EARLIEST_LOCAL = -1, -2, -4
_ANY, _DENY, _ALLOW, _LITERAL, _PREFIXED, _DESCRIBE = 1, 2, 3, 3, 4, 8
_RESOURCE_TYPES = {2: "topic", 3: "group", 4: "cluster", 5: "transactional_id"}
_OTHER_RESOURCE_TYPES = {6: "delegation_token", 7: "user"}
_OPERATIONS = {
    2: "all",
    3: "read",
    4: "write",
    5: "create",
    6: "delete",
    7: "alter",
    8: "describe",
    9: "cluster_action",
    10: "describe_configs",
    11: "alter_configs",
    12: "idempotent_write",
}
_OTHER_OPERATIONS = {13: "create_tokens", 14: "describe_tokens", 15: "two_phase_commit"}


async def _or_empty[T](call: Awaitable[list[T]]) -> list[T]:
    with contextlib.suppress(MirrorError):
        async with time_limit(OPTIONAL_TIMEOUT_S):
            return await call
    return []


async def log_sizes(cluster: Cluster, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
    """See `MirrorSource.sizes`. It needs DESCRIBE on the cluster."""
    await cluster.renew({partition.topic for partition in partitions})
    by_leader: dict[Address, set[TopicPartition]] = {}
    for partition in partitions:
        if (leader := cluster.leader(partition)) is not None:
            by_leader.setdefault(cluster.addresses[leader.node_id], set()).add(partition)
    sizes = await together(_or_empty(_sizes_at(cluster, address, some)) for address, some in by_leader.items())
    return {partition: size for some in sizes for partition, size in some}


async def offsets_at(
    cluster: Cluster, partitions: Collection[TopicPartition], time_ms: int
) -> dict[TopicPartition, int]:
    """See `MirrorSource.offsets_at`. A log in a format without timestamps gets 0: its records age from their copy."""
    by_leader: dict[Address, dict[str, dict[str, Any]]] = {}
    for name, index in partitions:
        if (leader := cluster.leader(TopicPartition(name, index))) is None:
            raise SourceUnavailableError(f"a partition of {shown(name)} has no leader")
        topic = by_leader.setdefault(cluster.addresses[leader.node_id], {}).setdefault(
            name, {"name": name, "partitions": []}
        )
        topic["partitions"] += [{"partition_index": index, "current_leader_epoch": leader.epoch, "timestamp": time_ms}]
    requests = {address: {"replica_id": -1, "topics": list(topics.values())} for address, topics in by_leader.items()}
    answers = {
        TopicPartition(topic.name, one.partition_index): one
        for response in await together(cluster.brokers.call(at, LIST_OFFSETS, one) for at, one in requests.items())
        for topic in response.topics
        for one in topic.partitions
    }
    if codes := {one.error_code for one in answers.values()} - {0, ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT}:
        raise SourceUnavailableError(f"the source does not tell the offsets of a time: {error_text(min(codes))}")
    return {partition: max(0, one.offset) for partition, one in answers.items() if one.offset >= 0 or one.error_code}


async def _sizes_at(cluster: Cluster, address: Address, led: set[TopicPartition]) -> list[tuple[TopicPartition, int]]:
    indexes: dict[str, list[int]] = {}
    for name, index in sorted(led):
        indexes.setdefault(name, []).append(index)
    topics = [{"topic": name, "partitions": some} for name, some in indexes.items()]
    response = await cluster.brokers.call(address, DESCRIBE_LOG_DIRS, {"topics": topics})
    sizes = {
        TopicPartition(topic.name, one.partition_index): one.partition_size
        for folder in response.results
        for topic in folder.topics
        for one in topic.partitions
        if not one.is_future_key and one.partition_size >= 0 and (topic.name, one.partition_index) in led
    }
    if not sizes or await cluster.brokers.version(address, LIST_LOCAL_OFFSETS) is None:
        return list(sizes.items())
    # The end is asked for last, so that it is not below the others.
    starts, local_starts, ends = [
        await _offsets(cluster, address, indexes, which) for which in (_EARLIEST, _EARLIEST_LOCAL, _LATEST)
    ]
    totals = ((at, with_remote(size, starts.get(at), local_starts.get(at), ends.get(at))) for at, size in sizes.items())
    return [(at, size) for at, size in totals if size is not None]


def with_remote(disk_bytes: int, start: int | None, local_start: int | None, end: int | None) -> int | None:
    """Estimate a log's size with its remote storage, which Kafka does not report, from the offsets on the disk.

    Return None if the disk has none of them.
    """
    if start is None or local_start is None or end is None or local_start <= start:
        return disk_bytes
    return disk_bytes * (end - start) // (end - local_start) if end > local_start else None


async def _offsets(
    cluster: Cluster, address: Address, indexes: Mapping[str, Sequence[int]], which: int
) -> dict[TopicPartition, int]:
    """Return the offsets that a leader tells for one of Kafka's special timestamps."""
    asked = {"current_leader_epoch": -1, "timestamp": which}
    topics = [
        {"name": name, "partitions": [{"partition_index": index, **asked} for index in some]}
        for name, some in indexes.items()
    ]
    response = await cluster.brokers.call(address, LIST_LOCAL_OFFSETS, {"replica_id": -1, "topics": topics})
    return {
        TopicPartition(topic.name, one.partition_index): one.offset
        for topic in response.topics
        for one in topic.partitions
        if not one.error_code and one.offset >= 0
    }


async def read_acls(cluster: Cluster) -> tuple[list[Acl], list[str]]:
    """See `MirrorSource.acls`. A cluster without an authorizer has none."""
    await cluster.metadata(())
    code_filters = dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), _ANY)
    name_filters = dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    response = await cluster.call_any(DESCRIBE_ACLS, {**code_filters, **name_filters})
    if response.error_code == ErrorCode.SECURITY_DISABLED:
        return [], []
    if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        raise MirrorError(
            "the mirror cannot read the ACLs: give its user the permission DESCRIBE on the source cluster"
        )
    if response.error_code:
        cause = error_text(response.error_code, response.error_message)
        raise SourceUnavailableError(f"the source did not tell its ACLs: {cause}")
    acls_and_notes = [_acl(resource, entry) for resource in response.resources for entry in resource.acls]
    acls = sorted((one for one in acls_and_notes if isinstance(one, Acl)), key=repr)
    return acls, sorted(one for one in acls_and_notes if isinstance(one, str))


def _acl(resource: Any, entry: Any) -> Acl | str:
    """Return the ACL, or a sentence that says why it cannot be copied."""
    kind = (_RESOURCE_TYPES | _OTHER_RESOURCE_TYPES).get(resource.resource_type, f"resource {resource.resource_type}")
    operation = (_OPERATIONS | _OTHER_OPERATIONS).get(entry.operation, f"operation {entry.operation}")
    denies = entry.permission_type == _DENY
    if resource.resource_type not in _RESOURCE_TYPES:
        lacking = "type of resource"
    elif entry.operation not in _OPERATIONS:
        lacking = "operation"
    elif not denies and not entry.principal.startswith(("User:", "Role:")):  # `copy_acls` must see what is denied
        lacking = "type of principal"
    elif resource.pattern_type not in {_LITERAL, _PREFIXED} or entry.permission_type not in {_DENY, _ALLOW}:
        lacking = "kind of ACL"
    else:
        prefixed, name = resource.pattern_type == _PREFIXED, resource.resource_name
        return Acl(entry.principal, operation, kind, name, prefixed=prefixed, denies=denies, host=entry.host)
    what = f"{'denies' if denies else 'allows'} {shown(entry.principal)} {operation} on {kind}"
    return f"The ACL that {what} {shown(resource.resource_name)} is not copied: Penstock has no such {lacking}."


async def find_unmovable(cluster: Cluster) -> list[str]:
    """See `MirrorSource.unmovable`. What the user may not see, or the source does not tell, is left out."""
    await cluster.metadata(())
    finders = (_hidden_groups, _share_groups, _scram_users, _quotas, _transactional_ids)
    return [sentence for some in await together(_or_empty(find(cluster)) for find in finders) for sentence in some]


def _sentence(what: str, names: Iterable[str], advice: str) -> list[str]:
    ordered = sorted(set(names))
    more = f" and {len(ordered) - MAX_SHOWN_NAMES} more" if len(ordered) > MAX_SHOWN_NAMES else ""
    listed = ", ".join(shown(name) for name in ordered[:MAX_SHOWN_NAMES])
    return [f"{what} are not copied ({listed}{more}): {advice}."] if ordered else []


async def _hidden_groups(cluster: Cluster) -> list[str]:
    """Report groups that the user may not see. Kafka silently leaves them out of its lists."""
    response = await cluster.call_any(DESCRIBE_CLUSTER, {"include_cluster_authorized_operations": True})
    rights = response.authorized_operations
    if response.error_code or not isinstance(rights, set) or _DESCRIBE in rights:
        return []
    advice = "give it the permission DESCRIBE on the source cluster, to learn whether there are any"
    return [f"Groups that the mirror's user may not describe are not copied: {advice}."]


async def _share_groups(cluster: Cluster) -> list[str]:
    names = [name for name, group in (await list_groups(cluster)).items() if group.protocol_type == SHARE]
    return _sentence("Share groups", names, "let them finish their records at the source before they move")


async def _scram_users(cluster: Cluster) -> list[str]:
    response = await cluster.call_any(DESCRIBE_USER_SCRAM_CREDENTIALS, {"users": None})
    names = [one.user for one in response.results if one.credential_infos]
    return _sentence("SCRAM passwords", names, "Kafka does not give them out, so set them again at the target")


async def _quotas(cluster: Cluster) -> list[str]:
    response = await cluster.call_any(DESCRIBE_CLIENT_QUOTAS, {"components": [], "strict": False})
    names = [
        " with ".join(f"{part.entity_type} {part.entity_name or '<default>'}" for part in entry.entity)
        for entry in response.entries or ()
    ]
    return _sentence("Quotas", names, "set them again at the target")


async def _transactional_ids(cluster: Cluster) -> list[str]:
    fields: Fields = {"state_filters": [], "producer_id_filters": []}
    responses = await together(
        cluster.brokers.call(one, LIST_TRANSACTIONS, fields) for one in cluster.addresses.values()
    )
    names = [one.transactional_id for response in responses for one in response.transaction_states]
    return _sentence("Transactional ids", names, "let their producers end their transactions before they move")
