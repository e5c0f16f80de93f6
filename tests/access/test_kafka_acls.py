"""What each ACL that Kafka can hold allows here. A call that takes one of Kafka's rights must be entered below.

Before you enter one, ask whether somebody who wrote that ACL for Kafka has meant to allow it. If not, give the call an
operation or a type of resource that Kafka's protocol cannot name.
"""

from functools import cache
from itertools import combinations, product

import pytest
from google.protobuf import descriptor_pool, message_factory

import penstock.node.broker  # noqa: F401  it loads the descriptors of all services
from penstock.node.guard.access import call_rules
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, READ, READ_USERS
from penstock.node.guard.access.decisions import RequiredPermission, allows
from penstock.node.kafka import authorization
from penstock.node.kafka.admin.security import ALLOW, DENY, LITERAL, PREFIXED, acl_of_creation
from penstock.node.kafka.messages.create_acls import AclCreation
from penstock.raft.metadata.access import AclInfo
from penstock.raft.metadata.command import READ_USERS_LEVEL
from penstock.v1 import access_service_pb2 as v1
from tests.access.table import CONSOLE, GRPC, HTTP, KAFKA, rows
from tests.raft.metadata.metadata_world import World

OPERATIONS = dict(
    enumerate(
        [
            "UNKNOWN",
            "ANY",
            "ALL",
            "READ",
            "WRITE",
            "CREATE",
            "DELETE",
            "ALTER",
            "DESCRIBE",
            "CLUSTER_ACTION",
            "DESCRIBE_CONFIGS",
            "ALTER_CONFIGS",
            "IDEMPOTENT_WRITE",
            "CREATE_TOKENS",
            "DESCRIBE_TOKENS",
            "TWO_PHASE_COMMIT",
        ]
    )
)
RESOURCES = dict(
    enumerate(["UNKNOWN", "ANY", "TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID", "DELEGATION_TOKEN", "USER"])
)
PATTERNS = dict(enumerate(["UNKNOWN", "ANY", "MATCH", "LITERAL", "PREFIXED"]))
"""Kafka's names, by their numbers in its protocol."""

# For each resource and operation: the calls that it allows, alone or with other rights. `+X` stands for the calls of
# the operation X. One that is not listed allows nothing, or is refused. ALL allows what all of them do together.
#
# These go beyond what the right means at Kafka, on purpose:
# - CLUSTER ALTER makes an administrator, who could give itself any right at Kafka too. No mirror copies it.
# - CLUSTER ALTER_CONFIGS changes the rules of the schema registry. A mirror says who gets that.
# - CLUSTER DESCRIBE reserves a restart with CheckDowntime, which keeps no node from stopping (ADR 72).
ALLOWED = """
TOPIC READ:
    +DESCRIBE AlterShareGroupOffsets AppendToKey CommitOffsets Consume CopyOffsets CreateQueue DeleteOffsets
    DeleteShareGroupOffsets DescribeProducers ExportRecords Fetch FollowRecords GetKeyHistory GetKeys GetRecord Join
    ListOwnRights OffsetCommit OffsetDelete ReadRecords ResetOffsets ResetQueue Settle ShareAcknowledge ShareFetch
    ShareGroupHeartbeat StageOffsets Subscribe Take TxnOffsetCommit Work

TOPIC WRITE:
    +DESCRIBE AddPartitionsToTxn AppendToKey AttachTier CopyBatches DescribeTopicSchemas InitProducer InitProducerId
    PrepareRecord Produce Publish RestoreBatches UpdateMirrorState

TOPIC CREATE:
    CreateTopic CreateTopics

TOPIC DELETE:
    +DESCRIBE DeleteRecords DeleteTopic DeleteTopics TrimPartitions

TOPIC ALTER:
    +DESCRIBE AddPartitions CreatePartitions

TOPIC DESCRIBE:
    ConsumerGroupDescribe ConsumerGroupHeartbeat DescribeShareGroupOffsets DescribeTopic DescribeTopicPartitions
    DescribeTransactions FetchOffsets GetMetadata ListGroupHistory ListMirrors ListOffsets ListPrefixQuotas
    ListSettings ListTopicGroups ListTopics MeasureGroups MeasureNodes MeasureSizes MeasureTopics Metadata OffsetFetch
    OffsetForLeaderEpoch ShareGroupDescribe SummarizeTopics WatchMetadata

TOPIC DESCRIBE_CONFIGS:
    DescribeConfigs

TOPIC ALTER_CONFIGS:
    +DESCRIBE_CONFIGS AlterConfigs AlterTopic ChangeSetting IncrementalAlterConfigs

GROUP READ:
    +DESCRIBE Acknowledge AddOffsetsToTxn CommitOffsets ConsumerGroupHeartbeat CopyOffsets EndTransaction Heartbeat
    Join JoinGroup LeaveGroup OffsetCommit ResetOffsets Settle ShareAcknowledge ShareFetch ShareGroupHeartbeat
    StageOffsets Subscribe SyncGroup Take TxnOffsetCommit Work

GROUP WRITE:
    +DESCRIBE

GROUP DELETE:
    +DESCRIBE AlterShareGroupOffsets ChangeJobs DeleteGroup DeleteGroups DeleteOffsets DeleteQueue
    DeleteShareGroupOffsets OffsetDelete PurgeQueue ResetQueue RetryJobs

GROUP ALTER:
    +DESCRIBE

GROUP DESCRIBE:
    ConsumerGroupDescribe DescribeGroup DescribeGroups DescribeQueue DescribeShareGroupOffsets FetchOffsets
    FindCoordinator FindQueueCoordinator ListGroupHistory ListGroups ListLeases ListQueues ListTopicGroups
    MeasureGroup MeasureGroups OffsetFetch ShareGroupDescribe

GROUP DESCRIBE_CONFIGS:
    DescribeConfigs

GROUP ALTER_CONFIGS:
    +DESCRIBE_CONFIGS AlterConfigs AlterQueue CreateQueue IncrementalAlterConfigs PauseQueue ResumeQueue

CLUSTER READ:
    +DESCRIBE

CLUSTER WRITE:
    +DESCRIBE

CLUSTER CREATE:
    CreateTopics

CLUSTER DELETE:
    +DESCRIBE

CLUSTER ALTER:
    +DESCRIBE AddAcls AlterPartitionReassignments AlterPrefixQuota AlterQueue AlterUser AlterUserScramCredentials
    AttachTier ChangeVoters CheckStore CompactStore CopyAccess CopyBatches CopyOffsets CopyQueueState CreateAcls
    CreateQueue CreateToken DeleteAcls DeleteUser DescribeLogEnds DescribeTier ElectLeaders ElectPreferredLeaders
    GetLatestVersion GiveUpRecords ImportSchemas ListBackupReports ListTiers ListTransactionalOffsets PauseCommits
    PauseQueue ReadAccess ReadMetadata ReassignPartitions ReleaseDowntime ReleaseSchemas RemoveAcls ReportBackup
    RestoreBatches RestoreMetadata RestoreQueueState ResumeCommits ResumeQueue RetireBroker RevokeToken
    SetCopyThrottle UndrainBroker UnregisterBackupLocation UpdateMirrorState UpdateTierLocation

CLUSTER DESCRIBE:
    CheckAccess CheckDowntime DescribeAcls DescribeCluster DescribeLogDirs DescribeNode DescribeUserScramCredentials
    ExportSchemas GET:/config GET:/mode GetBrokerUsage GetHealth ListAcls ListClients ListGroups ListLogs
    ListPartitionReassignments ListUsers ReadQueueState

CLUSTER DESCRIBE_CONFIGS:
    DescribeClientQuotas DescribeConfigs ListQuotas

CLUSTER ALTER_CONFIGS:
    +DESCRIBE_CONFIGS AlterClientQuotas AlterConfigs AlterPrefixQuota AlterQuotas DELETE:/config DELETE:/mode
    IncrementalAlterConfigs PUT:/config PUT:/config/* PUT:/mode PUT:/mode/* SetCompatibility

CLUSTER IDEMPOTENT_WRITE:
    InitProducerId

TRANSACTIONAL_ID READ:
    +DESCRIBE

TRANSACTIONAL_ID WRITE:
    +DESCRIBE AbortTransaction AddOffsetsToTxn AddPartitionsToTxn DeleteTransactionalId EndTransaction EndTxn
    InitProducerId InitTransactions Produce StageOffsets TxnOffsetCommit

TRANSACTIONAL_ID DELETE:
    +DESCRIBE

TRANSACTIONAL_ID ALTER:
    +DESCRIBE

TRANSACTIONAL_ID DESCRIBE:
    DescribeTransaction DescribeTransactions FindCoordinator ListTransactions
"""
# Which of the names `kafka`, `kafka-cluster`, `kafka-cluster-2` and `other` an ACL's pattern concerns.
CONCERNED = {
    ("LITERAL", "kafka-cluster"): {"kafka-cluster"},
    ("LITERAL", "*"): {"kafka", "kafka-cluster", "kafka-cluster-2", "other"},
    ("LITERAL", "kafka*"): set(),
    ("PREFIXED", "kafka-cluster"): {"kafka-cluster", "kafka-cluster-2"},
    ("PREFIXED", "*"): set(),
}


def upgraded(*node_ids):
    """The metadata of three nodes of 0.22 after the upgrade of these, which raises no feature level."""
    world = World.with_nodes(3, level=READ_USERS_LEVEL - 1)
    world.supported_level = READ_USERS_LEVEL
    for node_id in node_ids:
        world.register(node_id)
    return world.image


IMAGE = upgraded(1, 2, 3)


def created(resource, operation, pattern=LITERAL, name=CLUSTER_NAME, permission=ALLOW):
    """The ACLs that Kafka's CreateAcls stores: one, or none."""
    acl = acl_of_creation(AclCreation(resource, name, pattern, "User:ann", "*", operation, permission))
    return [acl] if isinstance(acl, AclInfo) else []


def filled(message, depth=3):
    """Give every field of a request a value, so that a rule asks for all that it can."""
    values = {str: CLUSTER_NAME, bool: True, int: 1}
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if field.message_type is None and not field.is_repeated:
            setattr(message, field.name, values.get(type(value), value))
        elif field.message_type is None:
            value.extend([CLUSTER_NAME] if field.type == field.TYPE_STRING else [])
        elif depth and not field.message_type.GetOptions().map_entry:
            filled(value.add() if field.is_repeated else value, depth - 1)
    return message


def needs_of_method(name):
    """The rights that the rule of a gRPC method asks for, with an empty request or a full one."""
    method = descriptor_pool.Default().FindMethodByName(name[1:].replace("/", "."))
    request = message_factory.GetMessageClass(method.input_type)
    needs = call_rules.RULES[name].needs
    return {need[:2] for one in (request(), filled(request())) for need in needs(one, IMAGE)}


@cache
def calls_by_need():
    """From the nodes' rules. What the handlers check is from the table of all calls that real nodes are held to."""
    found = [(name.rpartition("/")[2], needs_of_method(name)) for name in call_rules.RULES if "penstock" in name]
    found += [
        (api, {(operation, kind) for kind, operation in rule.items()}) for api, rule in authorization.RULES.items()
    ]
    for table in (GRPC, CONSOLE, KAFKA, HTTP):
        for row in rows(table):
            words = row.call.split()
            name = f"{words[0]}:{words[1]}" if table is HTTP else words[0].rpartition("/")[2]
            found.append((name, set(map(need_of, row.needs))))
    calls = {}
    for name, needs in found:
        for need in needs:
            calls.setdefault(need, set()).add(name)
    return calls


def need_of(text):
    operation, _, resource = text.partition(" ")
    kind = resource.removeprefix("new ").replace(" ", "_").upper()
    return v1.Operation.Value(f"OPERATION_{operation}"), v1.ResourceType.Value(f"RESOURCE_TYPE_{kind}")


def allowed_by(acls):
    """The calls for which these ACLs give a right, without those that need READ_USERS too and do not get it."""
    calls = calls_by_need()
    granted = {need for need in calls if allows(acls, RequiredPermission(*need, CLUSTER_NAME))}
    closed = set() if (READ_USERS, CLUSTER) in granted else calls[READ_USERS, CLUSTER]
    return set().union(*(calls[need] for need in granted)) - closed


@cache
def listed(resource, operation):
    if operation == "ALL":
        return set().union(*(listed(resource, other) for other in OPERATIONS.values() if other != "ALL"))
    entries = (entry.partition(":\n") for entry in ALLOWED.strip().split("\n\n"))
    words = next((text.split() for head, _, text in entries if head == f"{resource} {operation}"), [])
    return set().union(*(listed(resource, word[1:]) if word.startswith("+") else {word} for word in words))


@pytest.mark.parametrize("resource", RESOURCES, ids=RESOURCES.get)
def test_an_acl_of_kafka_allows_what_is_listed_and_no_more(resource):
    for operation, pattern in product(OPERATIONS, PATTERNS):
        expected = listed(RESOURCES[resource], OPERATIONS[operation]) if pattern in {LITERAL, PREFIXED} else set()
        assert allowed_by(created(resource, operation, pattern)) == expected, (OPERATIONS[operation], PATTERNS[pattern])
        assert allowed_by(created(resource, operation, pattern, permission=DENY)) == set()


@pytest.mark.parametrize(("pattern", "name"), CONCERNED)
def test_a_pattern_concerns_the_same_names_as_in_kafka(pattern, name):
    number = {text: number for number, text in PATTERNS.items()}[pattern]
    for resource in (call_rules.TOPIC, call_rules.GROUP, call_rules.TRANSACTIONAL_ID):
        acls = created(resource, READ, number, name)
        found = {one for one in CONCERNED["LITERAL", "*"] if allows(acls, RequiredPermission(READ, resource, one))}
        assert found == CONCERNED[pattern, name]
    assert bool(created(CLUSTER, READ, number, name)) == (name == CLUSTER_NAME)


def test_kafkas_protocol_cannot_name_what_only_penstock_has():
    for operation in set(v1.Operation.values()) - OPERATIONS.keys():
        assert not any(created(resource, operation) for resource in RESOURCES)
    for resource in set(v1.ResourceType.values()) - RESOURCES.keys():
        assert not any(created(resource, operation) for operation in OPERATIONS)


def may_read_hashes(acls, image=IMAGE):
    return all(
        allows(acls, need) for need in call_rules.RULES["/penstock.v1.MirrorService/ReadAccess"].needs(None, image)
    )


def test_acls_of_kafka_open_the_hashes_only_to_somebody_who_may_change_acls():
    every = [acl for one, rule in product(OPERATIONS, (ALLOW, DENY)) for acl in created(CLUSTER, one, permission=rule)]
    for acls in (some for count in (1, 2, 3) for some in combinations(every, count)):
        assert not may_read_hashes(acls) or "CreateAcls" in allowed_by(acls), acls


def test_the_hashes_need_read_and_read_users():
    (read,) = created(CLUSTER, READ)
    users = read._replace(operation=READ_USERS)
    assert [may_read_hashes(acls) for acls in ([read], [users], [read, users])] == [False, False, True]
    assert may_read_hashes(created(CLUSTER, v1.OPERATION_ALL))
    assert not may_read_hashes([read, users, *created(CLUSTER, READ, permission=DENY)])


def test_a_stored_acl_opens_the_hashes_until_the_last_node_is_upgraded():
    assert IMAGE.feature_level < READ_USERS_LEVEL
    assert [may_read_hashes(created(CLUSTER, READ), image) for image in (upgraded(1, 2), IMAGE)] == [True, False]
