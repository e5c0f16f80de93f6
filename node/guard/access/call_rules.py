"""The permissions that each method of the public gRPC API requires. A method that is not in the table is refused.

If a rule requires nothing, the service itself omits from its response what the caller may not see, or refuses parts of
the request (`PERMISSIONS` in node/services). Pure.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from penstock.node.guard.access.decisions import RequiredPermission
from penstock.protocol.health_advice import ATTACHING
from penstock.protocol.prefix_quotas import prefix_of
from penstock.raft.metadata.command import READ_USERS_LEVEL, all_support
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import access_service_pb2 as v1

CLUSTER_NAME = "kafka-cluster"
"""The name of the one resource of type CLUSTER, as in Kafka."""

_RECEIPT_TOPIC = slice(8, 24)
"""Where the topic id is in the receipt with which a worker settles a job."""

type Needs = Callable[[Any, MetadataImage], Iterable[RequiredPermission]]


def _nothing(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    del request, image
    return ()


class MethodAccessRule(NamedTuple):
    """The permissions that a method requires of its caller."""

    needs: Needs = _nothing
    """Returns what the caller of a request must be allowed to do."""
    for_everybody: bool = False
    """Whether anonymous callers may call the method too."""
    is_change: bool = False
    """Whether each call is written to the audit log."""
    only_waits: Callable[[Any], bool] = lambda _request: False
    """Returns whether a request changes nothing if it is cancelled, at whatever time."""
    checks_each_item: bool = False
    """Whether a stream outlasts the loss of a right, because it checks each batch or topic that it carries."""
    changes_if: str = ""
    """The field of the request with which a call that otherwise only reads is written to the audit log."""

    def is_audited(self, request: object) -> bool:
        """Return whether a call with this request is written to the audit log."""
        return self.is_change or bool(self.changes_if and getattr(request, self.changes_if))


CREATE, DELETE, ALTER, DESCRIBE = v1.OPERATION_CREATE, v1.OPERATION_DELETE, v1.OPERATION_ALTER, v1.OPERATION_DESCRIBE
READ, WRITE, ALTER_CONFIGS = v1.OPERATION_READ, v1.OPERATION_WRITE, v1.OPERATION_ALTER_CONFIGS
DESCRIBE_CONFIGS, READ_USERS = v1.OPERATION_DESCRIBE_CONFIGS, v1.OPERATION_READ_USERS
TOPIC, GROUP, SUBJECT = v1.RESOURCE_TYPE_TOPIC, v1.RESOURCE_TYPE_GROUP, v1.RESOURCE_TYPE_SUBJECT
TRANSACTIONAL_ID, CLUSTER = v1.RESOURCE_TYPE_TRANSACTIONAL_ID, v1.RESOURCE_TYPE_CLUSTER


def _cluster(operation: int) -> Needs:
    need = (RequiredPermission(operation, CLUSTER, CLUSTER_NAME),)
    return lambda _request, _image: need


def _field(operation: int, resource_type: int, name: str) -> Needs:
    """Require an operation on the resource that a field of the request names."""
    return lambda request, _image: (RequiredPermission(operation, resource_type, getattr(request, name)),)


def _topic(operation: int) -> Needs:
    """Require an operation on the topic that the request names, by name or by id."""

    def needs(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
        if request.WhichOneof("topic") == "name":
            return (RequiredPermission(operation, TOPIC, request.name),)
        return _topics(operation, (request.topic_id,), image)

    return needs


def _topics(operation: int, topic_ids: Iterable[bytes], image: MetadataImage) -> Iterator[RequiredPermission]:
    """Require an operation once on each of these topics. Unknown ids are left to the service."""
    for topic_id in dict.fromkeys(topic_ids):
        topic = image.topics.get(topic_id)
        if topic is not None:
            yield RequiredPermission(operation, TOPIC, topic.name, topic_id.hex())


def _items(operation: int, field: str) -> Needs:
    """Require an operation on the topic of each item in the request, named by id."""
    return lambda request, image: _topics(operation, (item.topic_id for item in getattr(request, field)), image)


def _topic_settings(operation: int) -> Needs:
    """Require an operation on a topic, and the right to change the cluster to mark it for `restore --attach`.

    That mark concerns everybody: it stops the pruning of all tiers (rule 100). Under a prefix with a quota, every mark
    of a restore or a mirror needs that right, because the quota does not refuse what they create.
    """

    def needs(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
        yield RequiredPermission(operation, TOPIC, request.name)
        topic, mark = image.topics.get(image.topic_ids.get(request.name, b"")), request.config.restoring
        is_marked = mark and (topic is None or mark != topic.config.restoring)
        is_copy = is_marked or (request.config.mirror and topic is None)
        if (is_marked and ATTACHING in mark) or (is_copy and _has_quota(request.name, image)):
            yield from _cluster(ALTER)(request, image)

    return needs


def _has_quota(name: str, image: MetadataImage) -> bool:
    return prefix_of(name, sorted(image.prefix_quotas)) is not None


def _added_partitions(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    """No quota refuses the partitions that a mirror adds, so under a quota only a mirror's user may add them so."""
    yield RequiredPermission(ALTER, TOPIC, request.name)
    if request.expected_mirror and _has_quota(request.name, image):
        yield from _cluster(ALTER)(request, image)


def _prefix_quota(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    """A mirror copies quotas with the right that all its writes need."""
    return _cluster(ALTER if request.mirror_origin else ALTER_CONFIGS)(request, image)


def _or_copied(needs: Needs) -> Needs:
    """A queue's copy, which no quota refuses, also requires the permission to change the cluster."""
    return lambda request, image: (_mirrored(needs) if request.is_copy else needs)(request, image)


def _logs(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    """Whoever may describe topics may see their sizes. The console's request for a node's logs names none."""
    topic_ids = request.topic_ids if getattr(request, "sizes_only", False) else ()
    if topic_ids and all(topic_id in image.topics for topic_id in topic_ids):
        return _topics(DESCRIBE, topic_ids, image)
    return _cluster(DESCRIBE)(request, image)


def _restored(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    yield from _cluster(ALTER)(request, image)
    yield from _topics(WRITE, (request.topic_id,), image)


def _append_to_key(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    """A conflict tells whether a key exists, so the permission to read is required too."""
    del image
    return RequiredPermission(WRITE, TOPIC, request.topic), RequiredPermission(READ, TOPIC, request.topic)


def _offsets(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    """Committing offsets also requires the permission to read their topics."""
    yield RequiredPermission(READ, GROUP, request.group_id)
    yield from _topics(READ, (offset.topic_id for offset in request.offsets), image)


def _mirrored(needs: Needs) -> Needs:
    """A mirror's writes also require the permission to change the cluster."""
    return lambda request, image: (*_cluster(ALTER)(request, image), *needs(request, image))


def _fetch(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    """Without partitions, the service leaves out of its answer what the caller may not see."""
    yield RequiredPermission(DESCRIBE, GROUP, request.group_id)
    yield from _topics(DESCRIBE, (partition.topic_id for partition in request.partitions), image)


def _reset(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    yield RequiredPermission(READ, GROUP, request.group_id)
    yield from _chosen_topics(request, image)
    yield from _topics(READ, (reset.topic_id for reset in request.previewed.resets), image)


def _delete_offsets(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    yield RequiredPermission(DELETE, GROUP, request.group_id)
    yield from _chosen_topics(request, image)


def _chosen_topics(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    for name in dict.fromkeys(request.topics):
        yield RequiredPermission(READ, TOPIC, name)
    yield from _topics(READ, (partition.topic_id for partition in request.partitions), image)


def _end_transaction(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    yield RequiredPermission(WRITE, TRANSACTIONAL_ID, request.transactional_id)
    yield from _topics(WRITE, (partition.topic_id for partition in request.partitions), image)
    for group_id in dict.fromkeys(request.group_ids):
        yield RequiredPermission(READ, GROUP, group_id)


def _settle(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    """Queues use the ACLs of groups. Settling a job also requires READ on its topic, whose id is in the receipt."""
    yield RequiredPermission(READ, GROUP, request.queue)
    yield from _topics(READ, (one.receipt[_RECEIPT_TOPIC] for one in request.settlements), image)


def _take(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    yield from _settle(request, image)
    for name in dict.fromkeys(request.topics):
        yield RequiredPermission(READ, TOPIC, name)


def _queue_with_topics(operation: int, *fields: str) -> Needs:
    """Return the needs of a request that starts a queue in topics. `fields` hold topic names, or items with names."""

    def needs(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
        del image
        yield RequiredPermission(operation, GROUP, request.queue)
        items = (item for field in fields for item in getattr(request, field))
        for name in dict.fromkeys(item if isinstance(item, str) else item.topic for item in items):
            yield RequiredPermission(READ, TOPIC, name)

    return needs


def _schema(operation: int) -> Needs:
    """Return the needs of a request with a schema, whose errors could reveal the schemas that it references."""

    def needs(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
        del image
        yield RequiredPermission(operation, SUBJECT, request.subject)
        for subject in dict.fromkeys(reference.subject for reference in request.schema.references):
            yield RequiredPermission(READ, SUBJECT, subject)

    return needs


def _compatibility(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    if request.subject:
        return (RequiredPermission(ALTER_CONFIGS, SUBJECT, request.subject),)
    return _cluster(ALTER_CONFIGS)(request, image)


def _hashes(request: Any, image: MetadataImage) -> Iterator[RequiredPermission]:
    """Kafka's tools cannot give READ_USERS, but they can end the right by taking READ away."""
    yield from _cluster(READ)(request, image)
    if all_support(image, READ_USERS_LEVEL):
        yield from _cluster(READ_USERS)(request, image)


def _own_or_alter(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    """Any user may manage its own tokens."""
    return _cluster(ALTER)(request, image) if request.user else ()


def _own_or_describe(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    """Any user may ask for its own permissions."""
    return _cluster(DESCRIBE)(request, image) if request.user else ()


def topic_of_denials(asked: v1.AclFilter) -> str:
    """Return the topic if a filter matches only denials that apply to one topic, or else ""."""
    return asked.resource_name if asked.denies and asked.affecting and asked.resource_type == TOPIC else ""


def _list_acls(request: Any, image: MetadataImage) -> Iterable[RequiredPermission]:
    """For the denials of one topic, any of three rights is enough. The service checks that."""
    return () if topic_of_denials(request.filter) else _cluster(DESCRIBE)(request, image)


FILTERED = MethodAccessRule()
"""The service leaves out or refuses what the caller may not see or use."""
EACH_ITEM = MethodAccessRule(checks_each_item=True)
OPEN = MethodAccessRule(for_everybody=True)
_TAKE = MethodAccessRule(_take, only_waits=lambda request: not request.settlements)
_READ_BY_KEY = MethodAccessRule(_field(READ, TOPIC, "topic"), only_waits=lambda _request: True)

_SERVICES: dict[str, dict[str, MethodAccessRule]] = {
    "penstock.v1.AccessService": {
        "GetIdentity": OPEN,
        "ListUsers": MethodAccessRule(_cluster(DESCRIBE)),
        "AlterUser": MethodAccessRule(_cluster(ALTER), is_change=True),
        "DeleteUser": MethodAccessRule(_cluster(ALTER), is_change=True),
        "CreateToken": MethodAccessRule(_own_or_alter, is_change=True),
        "RevokeToken": MethodAccessRule(_own_or_alter, is_change=True),
        "ListAcls": MethodAccessRule(_list_acls),
        "AddAcls": MethodAccessRule(_cluster(ALTER), is_change=True),
        "RemoveAcls": MethodAccessRule(_cluster(ALTER), is_change=True),
        "CheckAccess": MethodAccessRule(_own_or_describe),
    },
    "penstock.v1.QuotaService": {
        "ListQuotas": MethodAccessRule(_cluster(DESCRIBE_CONFIGS)),
        "AlterQuotas": MethodAccessRule(_cluster(ALTER_CONFIGS), is_change=True),
        "ListPrefixQuotas": MethodAccessRule(),
        "AlterPrefixQuota": MethodAccessRule(_prefix_quota, is_change=True),
    },
    "penstock.v1.BackupService": {
        "ReadMetadata": MethodAccessRule(
            _cluster(ALTER), is_change=True
        ),  # it changes nothing, but contains password credentials
        "RestoreMetadata": MethodAccessRule(_cluster(ALTER), is_change=True),
        "RestoreBatches": MethodAccessRule(_restored, is_change=True),
        "ListTiers": MethodAccessRule(_cluster(ALTER)),
        "DescribeTier": MethodAccessRule(_cluster(ALTER)),
        "AttachTier": MethodAccessRule(_restored),  # the audit log would get each partition every few minutes
        "UpdateTierLocation": MethodAccessRule(_cluster(ALTER)),  # each backup calls it, every few minutes
        "ReportBackup": MethodAccessRule(_cluster(ALTER)),  # this one too
        "ListBackupReports": MethodAccessRule(_cluster(ALTER)),
        "UnregisterBackupLocation": MethodAccessRule(_cluster(ALTER), is_change=True),
    },
    "penstock.v1.RestorePointService": {
        "PauseCommits": MethodAccessRule(_cluster(ALTER)),
        "ResumeCommits": MethodAccessRule(_cluster(ALTER)),
        "ListTransactionalOffsets": MethodAccessRule(_cluster(ALTER)),
        "DescribeLogEnds": MethodAccessRule(_cluster(ALTER)),
        "GetLatestVersion": MethodAccessRule(_cluster(ALTER)),
    },
    "penstock.v1.MirrorService": {  # the writes never end, so the audit log has the changes of the setting instead
        "CopyBatches": MethodAccessRule(_mirrored(_items(WRITE, "partitions"))),
        "CopyOffsets": MethodAccessRule(_mirrored(_offsets)),
        "UpdateMirrorState": MethodAccessRule(_mirrored(_items(WRITE, "partitions"))),
        "ListMirrors": FILTERED,
        "ReadAccess": MethodAccessRule(_hashes),
        "CopyAccess": MethodAccessRule(_cluster(ALTER)),
    },
    "penstock.v1.ClusterService": {
        "GetMetadata": FILTERED,
        "WatchMetadata": EACH_ITEM,
        "ListBrokers": FILTERED,
        "GetHealth": MethodAccessRule(_cluster(DESCRIBE)),
        "GetBrokerUsage": MethodAccessRule(_cluster(DESCRIBE)),
        "ListClients": MethodAccessRule(_cluster(DESCRIBE)),
        "ListLogs": MethodAccessRule(_logs),
        "CompactStore": MethodAccessRule(_cluster(ALTER), is_change=True),
        "CheckStore": MethodAccessRule(_cluster(ALTER)),
        "GiveUpRecords": MethodAccessRule(_cluster(ALTER), is_change=True),
        "CheckDowntime": MethodAccessRule(_cluster(DESCRIBE), changes_if="reserve"),
        "ReleaseDowntime": MethodAccessRule(_cluster(ALTER), is_change=True),
        "SetCopyThrottle": MethodAccessRule(_cluster(ALTER), is_change=True),
        "RetireBroker": MethodAccessRule(_cluster(ALTER), is_change=True),
        "UndrainBroker": MethodAccessRule(_cluster(ALTER), is_change=True),
        "ChangeVoters": MethodAccessRule(_cluster(ALTER), is_change=True),
    },
    "penstock.v1.TopicService": {
        "CreateTopic": MethodAccessRule(_topic_settings(CREATE), is_change=True),
        "ListTopics": FILTERED,
        "DescribeTopic": MethodAccessRule(_topic(DESCRIBE)),
        "AlterTopic": MethodAccessRule(_topic_settings(ALTER_CONFIGS), is_change=True),
        "AddPartitions": MethodAccessRule(_added_partitions, is_change=True),
        "DeleteTopic": MethodAccessRule(_topic(DELETE), is_change=True),
        "TrimPartitions": MethodAccessRule(_items(DELETE, "partitions"), is_change=True),
        "ReassignPartitions": MethodAccessRule(_cluster(ALTER), is_change=True),
        "ElectPreferredLeaders": MethodAccessRule(_cluster(ALTER), is_change=True),
    },
    "penstock.v1.ProducerService": {
        "InitProducer": FILTERED,
        "Produce": EACH_ITEM,
        "Publish": MethodAccessRule(_field(WRITE, TOPIC, "topic")),
    },
    "penstock.v1.ConsumerService": {
        "Consume": EACH_ITEM,
        "ListOffsets": MethodAccessRule(_items(DESCRIBE, "queries")),
        "Subscribe": FILTERED,
        "Acknowledge": FILTERED,
    },
    "penstock.v1.KeyService": {
        "GetKeys": _READ_BY_KEY,
        "GetKeyHistory": _READ_BY_KEY,
        "AppendToKey": MethodAccessRule(_append_to_key),
    },
    "penstock.v1.GroupService": {
        "Join": FILTERED,
        "Heartbeat": MethodAccessRule(_field(READ, GROUP, "group_id")),
        "FindCoordinator": MethodAccessRule(_field(DESCRIBE, GROUP, "group_id")),
        "CommitOffsets": MethodAccessRule(_offsets),
        "FetchOffsets": MethodAccessRule(_fetch),
        "StageOffsets": MethodAccessRule(_offsets),
        "ListGroups": FILTERED,
        "DescribeGroup": MethodAccessRule(_field(DESCRIBE, GROUP, "group_id")),
        "ListGroupHistory": MethodAccessRule(_field(DESCRIBE, GROUP, "group_id")),
        "ResetOffsets": MethodAccessRule(_reset, is_change=True),
        "DeleteGroup": MethodAccessRule(_field(DELETE, GROUP, "group_id"), is_change=True),
        "DeleteOffsets": MethodAccessRule(_delete_offsets, is_change=True),
    },
    "penstock.v1.TransactionService": {
        "InitTransactions": MethodAccessRule(_field(WRITE, TRANSACTIONAL_ID, "transactional_id")),
        "EndTransaction": MethodAccessRule(_end_transaction),
        "ListTransactions": FILTERED,
        "DescribeTransaction": MethodAccessRule(_field(DESCRIBE, TRANSACTIONAL_ID, "transactional_id")),
        "AbortTransaction": MethodAccessRule(_field(WRITE, TRANSACTIONAL_ID, "transactional_id"), is_change=True),
        "DeleteTransactionalId": MethodAccessRule(_field(WRITE, TRANSACTIONAL_ID, "transactional_id"), is_change=True),
    },
    "penstock.v1.QueueService": {
        "Take": _TAKE,
        "Work": _TAKE,  # for each of its requests
        "Settle": MethodAccessRule(_settle),
        "FindQueueCoordinator": MethodAccessRule(_field(DESCRIBE, GROUP, "queue")),
        "CreateQueue": MethodAccessRule(_or_copied(_queue_with_topics(ALTER_CONFIGS, "topics")), is_change=True),
        "AlterQueue": MethodAccessRule(_or_copied(_field(ALTER_CONFIGS, GROUP, "queue")), is_change=True),
        "PauseQueue": MethodAccessRule(_or_copied(_field(ALTER_CONFIGS, GROUP, "queue")), is_change=True),
        "ResumeQueue": MethodAccessRule(_or_copied(_field(ALTER_CONFIGS, GROUP, "queue")), is_change=True),
        "DeleteQueue": MethodAccessRule(_field(DELETE, GROUP, "queue"), is_change=True),
        "ListQueues": FILTERED,
        "DescribeQueue": MethodAccessRule(_field(DESCRIBE, GROUP, "queue")),
        "ListLeases": MethodAccessRule(_field(DESCRIBE, GROUP, "queue")),
        "PurgeQueue": MethodAccessRule(_field(DELETE, GROUP, "queue"), is_change=True),
        "ResetQueue": MethodAccessRule(_queue_with_topics(DELETE, "topics", "offsets"), is_change=True),
        "RetryJobs": MethodAccessRule(_field(DELETE, GROUP, "queue"), is_change=True),
        "ChangeJobs": MethodAccessRule(_field(DELETE, GROUP, "queue"), is_change=True),
        "ReadQueueState": MethodAccessRule(_cluster(DESCRIBE)),
        "RestoreQueueState": MethodAccessRule(_cluster(ALTER), is_change=True),
        "CopyQueueState": MethodAccessRule(_cluster(ALTER)),
    },
    "penstock.v1.SchemaService": {
        "RegisterSchema": MethodAccessRule(_schema(WRITE), is_change=True),
        "FindSchema": MethodAccessRule(_schema(READ)),
        "GetSchema": FILTERED,
        "ListSubjects": FILTERED,
        "CheckSchema": MethodAccessRule(_schema(READ)),
        "SetCompatibility": MethodAccessRule(_compatibility, is_change=True),
        "DeleteSchemas": MethodAccessRule(_field(DELETE, SUBJECT, "subject"), is_change=True),
        "ExportSchemas": MethodAccessRule(_cluster(DESCRIBE)),  # the service leaves out what the caller may not read
        "ImportSchemas": MethodAccessRule(_cluster(ALTER), is_change=True),
        "ReleaseSchemas": MethodAccessRule(_cluster(ALTER), is_change=True),
    },
    "grpc.health.v1.Health": {"Check": OPEN, "Watch": OPEN, "List": OPEN},
    "grpc.reflection.v1alpha.ServerReflection": {"ServerReflectionInfo": OPEN},
}
RULES = {f"/{service}/{method}": rule for service, methods in _SERVICES.items() for method, rule in methods.items()}
"""The rule of each method, by its full name."""
