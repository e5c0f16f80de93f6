"""Which ACL operation each of Kafka's APIs needs, as one table, and the checks that handlers make with it.

For each kind of resource that a request names, the table has the operation that its user must be allowed to do, as in
Kafka. Handlers name only the resource, and refuse that part of the request or leave it out. An API that is not in the
table is refused.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from penstock.node.guard.access.audit import AuditLog, NoAuditLog, audited
from penstock.node.guard.access.authorizer import EVERYTHING, CallerPermissions
from penstock.node.guard.access.call_rules import (
    ALTER,
    ALTER_CONFIGS,
    CLUSTER,
    CLUSTER_NAME,
    CREATE,
    DELETE,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    TRANSACTIONAL_ID,
    WRITE,
)
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.node.guard.access.identity import CallerIdentity
from penstock.v1 import access_service_pb2 as v1

DESCRIBE_CONFIGS, IDEMPOTENT_WRITE = v1.OPERATION_DESCRIBE_CONFIGS, v1.OPERATION_IDEMPOTENT_WRITE

type Rule = Mapping[int, int]
"""v1.ResourceType -> v1.Operation."""

FOR_EVERYBODY: Rule = {}
"""The rule of APIs that unauthenticated clients may call too."""
RULES: dict[str, Rule] = {
    "Produce": {TOPIC: WRITE, TRANSACTIONAL_ID: WRITE},
    "Fetch": {TOPIC: READ},
    "ListOffsets": {TOPIC: DESCRIBE},
    "Metadata": {TOPIC: DESCRIBE},
    "OffsetCommit": {GROUP: READ, TOPIC: READ},
    "OffsetFetch": {GROUP: DESCRIBE, TOPIC: DESCRIBE},
    "FindCoordinator": {GROUP: DESCRIBE, TRANSACTIONAL_ID: DESCRIBE},
    "JoinGroup": {GROUP: READ},
    "Heartbeat": {GROUP: READ},
    "LeaveGroup": {GROUP: READ},
    "SyncGroup": {GROUP: READ},
    "DescribeGroups": {GROUP: DESCRIBE},
    "ListGroups": {CLUSTER: DESCRIBE, GROUP: DESCRIBE},  # one of them is enough
    "SaslHandshake": FOR_EVERYBODY,
    "ApiVersions": FOR_EVERYBODY,
    "CreateTopics": {CLUSTER: CREATE, TOPIC: CREATE},  # one of them is enough
    "DeleteTopics": {TOPIC: DELETE},
    "DeleteRecords": {TOPIC: DELETE},
    "InitProducerId": {TRANSACTIONAL_ID: WRITE, CLUSTER: IDEMPOTENT_WRITE, TOPIC: WRITE},  # without an id: any topic
    "OffsetForLeaderEpoch": {TOPIC: DESCRIBE},
    "AddPartitionsToTxn": {TRANSACTIONAL_ID: WRITE, TOPIC: WRITE},
    "AddOffsetsToTxn": {TRANSACTIONAL_ID: WRITE, GROUP: READ},
    "EndTxn": {TRANSACTIONAL_ID: WRITE},
    "TxnOffsetCommit": {TRANSACTIONAL_ID: WRITE, GROUP: READ, TOPIC: READ},
    "DescribeAcls": {CLUSTER: DESCRIBE},
    "CreateAcls": {CLUSTER: ALTER},
    "DeleteAcls": {CLUSTER: ALTER},
    "DescribeConfigs": {TOPIC: DESCRIBE_CONFIGS, GROUP: DESCRIBE_CONFIGS, CLUSTER: DESCRIBE_CONFIGS},
    "AlterConfigs": {TOPIC: ALTER_CONFIGS, GROUP: ALTER_CONFIGS, CLUSTER: ALTER_CONFIGS},
    "DescribeLogDirs": {CLUSTER: DESCRIBE},
    "SaslAuthenticate": FOR_EVERYBODY,
    "CreatePartitions": {TOPIC: ALTER},
    "DeleteGroups": {GROUP: DELETE},
    "IncrementalAlterConfigs": {TOPIC: ALTER_CONFIGS, GROUP: ALTER_CONFIGS, CLUSTER: ALTER_CONFIGS},
    "ElectLeaders": {CLUSTER: ALTER},
    "AlterPartitionReassignments": {CLUSTER: ALTER},
    "ListPartitionReassignments": {CLUSTER: DESCRIBE},
    "OffsetDelete": {GROUP: DELETE, TOPIC: READ},
    "DescribeClientQuotas": {CLUSTER: DESCRIBE_CONFIGS},
    "AlterClientQuotas": {CLUSTER: ALTER_CONFIGS},
    "DescribeUserScramCredentials": {CLUSTER: DESCRIBE},
    "AlterUserScramCredentials": {CLUSTER: ALTER},
    "DescribeCluster": {CLUSTER: DESCRIBE},  # needed only for the authorized operations
    "DescribeProducers": {TOPIC: READ},
    "DescribeTransactions": {TRANSACTIONAL_ID: DESCRIBE, TOPIC: DESCRIBE},  # other topics are left out
    "ListTransactions": {TRANSACTIONAL_ID: DESCRIBE},  # others are left out
    "ConsumerGroupHeartbeat": {GROUP: READ, TOPIC: DESCRIBE},
    "ConsumerGroupDescribe": {GROUP: DESCRIBE, TOPIC: DESCRIBE},
    "DescribeTopicPartitions": {TOPIC: DESCRIBE},
    "ShareGroupHeartbeat": {GROUP: READ, TOPIC: READ},  # it starts the queue in the topics
    "ShareGroupDescribe": {GROUP: DESCRIBE, TOPIC: DESCRIBE},
    "ShareFetch": {GROUP: READ, TOPIC: READ},
    "ShareAcknowledge": {GROUP: READ, TOPIC: READ},
    "DescribeShareGroupOffsets": {GROUP: DESCRIBE, TOPIC: DESCRIBE},
    "AlterShareGroupOffsets": {GROUP: DELETE, TOPIC: READ},  # as ResetQueue: it drops jobs
    "DeleteShareGroupOffsets": {GROUP: DELETE, TOPIC: READ},
}
"""The rule of each API, by name."""
NEVER_INTERRUPTED = frozenset(
    {"Produce", "CreateAcls", "DeleteAcls", "AlterUserScramCredentials"}
    | {api for api, rule in RULES.items() if rule is FOR_EVERYBODY}
)
"""The APIs whose requests go on if their caller loses a right. Produce checks each batch as it appends it, and must
answer for those that it has appended. The changes of users and ACLs may take their own caller's rights."""


OPERATIONS: dict[int, tuple[int, ...]] = {
    TOPIC: (3, 4, 5, 6, 7, 8, 10, 11),
    GROUP: (3, 6, 8),
    CLUSTER: (5, 7, 8, 9, 10, 11, 12),
}
"""What can be done with each kind of resource. The numbers are those of Kafka and of v1.Operation."""


class RequestPermissions:
    """A caller's permissions for one API, whose rule says which operation each resource needs. Loop thread only."""

    __slots__ = ("_audit", "_rule", "caller")

    def __init__(self, permissions: CallerPermissions, rule: Rule, audit: AuditLog | NoAuditLog) -> None:
        self.caller = permissions
        """What the caller may do, whatever the request is."""
        self._rule = rule
        self._audit = audit

    @property
    def asker(self) -> CallerIdentity | None:
        """The caller's identity if access control is enforced, so that responses depend on it. Otherwise None."""
        return self.caller.identity if self.caller.is_enforced else None

    def check(self, resource_type: int, name: str) -> None:
        """Raise ACCESS_DENIED if the caller may not use the resource with this API."""
        operation = self._rule[resource_type]
        if not self.caller.is_open:
            self.caller.check(operation, resource_type, name)

    def permits(self, resource_type: int, name: str) -> bool:
        """Whether the caller may use the resource with this API. A denial is logged."""
        return self.caller.permits(self._rule[resource_type], resource_type, name)

    def may(self, resource_type: int, name: str) -> bool:
        """Whether the caller may use the resource. Use it to filter responses: it logs no denial."""
        return self.caller.may(self._rule[resource_type], resource_type, name)

    def may_some(self, resource_type: int) -> bool:
        """Whether there may be a resource of this type that the caller may use."""
        return self.caller.may_some(self._rule[resource_type], resource_type)

    def check_cluster(self) -> None:
        """Raise ACCESS_DENIED if the caller may not use the cluster with this API."""
        self.check(CLUSTER, CLUSTER_NAME)

    @property
    def has_cluster(self) -> bool:
        """Whether the caller has the API's permission on the cluster, which covers all topics or groups."""
        return self.caller.has(self._rule[CLUSTER], CLUSTER, CLUSTER_NAME)

    def to(self, api: str) -> RequestPermissions:
        """Return what the same caller may do with another API."""
        return RequestPermissions(self.caller, RULES[api], self._audit)

    def operations(self, resource_type: int, name: str) -> int:
        """Return what the caller may do with a resource, as a bit for each operation."""
        may = self.caller.may
        return sum(1 << operation for operation in OPERATIONS[resource_type] if may(operation, resource_type, name))

    @contextmanager
    def changing(
        self, resource_type: int, name: str, *, is_allowed: bool = False, is_dry_run: bool = False
    ) -> Iterator[None]:
        """Check a permission unless it `is_allowed` anyway, and write to the audit log how the change ends.

        Raises ACCESS_DENIED, which is logged already.
        """
        need = RequiredPermission(self._rule[resource_type], resource_type, name)
        with audited(self._audit, self.caller, (need,), is_dry_run=is_dry_run):
            if not is_allowed:
                self.check(resource_type, name)
            yield


def open_permissions(api: str) -> RequestPermissions:
    """Return the permissions that all clients have if access control and the audit log are off."""
    return _OPEN[api]


_OPEN = {api: RequestPermissions(EVERYTHING, rule, NoAuditLog()) for api, rule in RULES.items()}
