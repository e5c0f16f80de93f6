"""Who may do what: the answer to every call, as one table.

`nobody` shows nothing, a stranger shows a wrong token or password, `without` is a user that may do something else, and
`with` is a user with exactly the rights in the column `needs`.

| word | meaning |
| --- | --- |
| refused | the node asks who calls |
| denied | the node knows who calls, and refuses |
| nothing | an answer that shows nothing of what the caller may not see |
| shows | an answer that shows it |
| answers | an answer with nothing to hide |
| changes | the call has its effect. No call with another answer has one |
"""

from typing import NamedTuple

from grpc_health.v1 import health_pb2

GRPC = """
AccessService/GetIdentity                 | -                         | answers | refused | answers | answers
AccessService/ListUsers                   | DESCRIBE cluster          | refused | refused | denied  | shows
AccessService/AlterUser                   | ALTER cluster             | refused | refused | denied  | changes
AccessService/DeleteUser                  | ALTER cluster             | refused | refused | denied  | changes
AccessService/CreateToken                 | ALTER cluster             | refused | refused | denied  | changes
AccessService/CreateToken of the caller   | ALTER cluster             | refused | refused | denied  | changes
AccessService/RevokeToken                 | ALTER cluster             | refused | refused | denied  | changes
AccessService/ListAcls                    | DESCRIBE cluster          | refused | refused | denied  | shows
AccessService/AddAcls                     | ALTER cluster             | refused | refused | denied  | changes
AccessService/RemoveAcls                  | ALTER cluster             | refused | refused | denied  | changes
AccessService/CheckAccess                 | DESCRIBE cluster          | refused | refused | denied  | answers
QuotaService/ListQuotas                   | DESCRIBE_CONFIGS cluster  | refused | refused | denied  | shows
QuotaService/AlterQuotas                  | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
QuotaService/ListPrefixQuotas             | DESCRIBE topic            | refused | refused | nothing | shows
QuotaService/AlterPrefixQuota             | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
RestorePointService/PauseCommits          | ALTER cluster             | refused | refused | denied  | answers
RestorePointService/ResumeCommits         | ALTER cluster             | refused | refused | denied  | answers
RestorePointService/ListTransactionalOffsets | ALTER cluster             | refused | refused | denied  | answers
RestorePointService/DescribeLogEnds       | ALTER cluster             | refused | refused | denied  | answers
RestorePointService/GetLatestVersion      | ALTER cluster             | refused | refused | denied  | answers
BackupService/ReadMetadata                | ALTER cluster             | refused | refused | denied  | shows
BackupService/RestoreMetadata             | ALTER cluster             | refused | refused | denied  | changes
BackupService/RestoreBatches              | ALTER cluster, WRITE topic | refused | refused | denied | changes
BackupService/ListTiers                   | ALTER cluster             | refused | refused | denied  | answers
BackupService/DescribeTier                | ALTER cluster             | refused | refused | denied  | answers
BackupService/AttachTier                  | ALTER cluster, WRITE topic | refused | refused | denied | changes
BackupService/UpdateTierLocation          | ALTER cluster             | refused | refused | denied  | changes
BackupService/ReportBackup                | ALTER cluster             | refused | refused | denied  | changes
BackupService/ListBackupReports           | ALTER cluster             | refused | refused | denied  | shows
BackupService/UnregisterBackupLocation    | ALTER cluster             | refused | refused | denied  | changes
MirrorService/CopyBatches                 | ALTER cluster, WRITE new topic | refused | refused | denied | changes
MirrorService/CopyOffsets            | ALTER cluster, READ group, READ new topic | refused | refused | denied | changes
MirrorService/UpdateMirrorState           | ALTER cluster, WRITE new topic | refused | refused | denied | changes
MirrorService/ReadAccess                  | READ cluster, READ_USERS cluster | refused | refused | denied  | shows
MirrorService/CopyAccess                  | ALTER cluster             | refused | refused | denied  | changes
MirrorService/ListMirrors                 | DESCRIBE new topic        | refused | refused | nothing | shows
ClusterService/GetMetadata                | DESCRIBE topic            | refused | refused | nothing | shows
ClusterService/GetMetadata by id          | DESCRIBE topic            | refused | refused | nothing | shows
ClusterService/WatchMetadata              | DESCRIBE topic            | refused | refused | nothing | shows
ClusterService/ListBrokers                | -                         | refused | refused | answers | answers
ClusterService/GetHealth                  | DESCRIBE cluster          | refused | refused | denied  | answers
ClusterService/GetBrokerUsage             | DESCRIBE cluster          | refused | refused | denied  | answers
ClusterService/ListClients                | DESCRIBE cluster          | refused | refused | denied  | answers
ClusterService/ListLogs                   | DESCRIBE cluster          | refused | refused | denied  | answers
ClusterService/CompactStore               | ALTER cluster             | refused | refused | denied  | answers
ClusterService/CheckStore                 | ALTER cluster             | refused | refused | denied  | answers
ClusterService/GiveUpRecords              | ALTER cluster             | refused | refused | denied  | answers
ClusterService/CheckDowntime              | DESCRIBE cluster          | refused | refused | denied  | shows
ClusterService/RetireBroker               | ALTER cluster             | refused | refused | denied  | answers
ClusterService/UndrainBroker              | ALTER cluster             | refused | refused | denied  | answers
ClusterService/ReleaseDowntime            | ALTER cluster             | refused | refused | denied  | answers
ClusterService/SetCopyThrottle            | ALTER cluster             | refused | refused | denied  | answers
ClusterService/ChangeVoters               | ALTER cluster             | refused | refused | denied  | answers
TopicService/CreateTopic                  | CREATE new topic          | refused | refused | denied  | changes
TopicService/ListTopics                   | DESCRIBE topic            | refused | refused | nothing | shows
TopicService/DescribeTopic                | DESCRIBE topic            | refused | refused | denied  | shows
TopicService/DescribeTopic by id          | DESCRIBE topic            | refused | refused | denied  | shows
TopicService/AlterTopic                   | ALTER_CONFIGS topic       | refused | refused | denied  | changes
TopicService/AddPartitions                | ALTER topic               | refused | refused | denied  | changes
TopicService/DeleteTopic                  | DELETE topic              | refused | refused | denied  | changes
TopicService/DeleteTopic by id            | DELETE topic              | refused | refused | denied  | changes
TopicService/TrimPartitions               | DELETE topic              | refused | refused | denied  | changes
TopicService/ReassignPartitions           | ALTER cluster             | refused | refused | denied  | answers
TopicService/ElectPreferredLeaders        | ALTER cluster             | refused | refused | denied  | answers
ProducerService/InitProducer              | WRITE topic               | refused | refused | denied  | answers
ProducerService/Produce                   | WRITE topic               | refused | refused | denied  | changes
ProducerService/Produce in a transaction  | WRITE topic, WRITE transactional id | refused | refused | denied | changes
ProducerService/Publish                   | WRITE topic               | refused | refused | denied  | changes
KeyService/GetKeys                        | READ topic                | refused | refused | denied  | answers
KeyService/GetKeyHistory                  | READ topic                | refused | refused | denied  | answers
KeyService/AppendToKey                    | READ topic, WRITE topic   | refused | refused | denied  | changes
ConsumerService/Consume                   | READ topic                | refused | refused | denied  | answers
ConsumerService/ListOffsets               | DESCRIBE topic            | refused | refused | denied  | answers
ConsumerService/Subscribe                 | READ topic                | refused | refused | denied  | shows
ConsumerService/Subscribe in a group      | READ group, READ topic    | refused | refused | denied  | changes
ConsumerService/Acknowledge               | READ group                | refused | refused | denied  | changes
GroupService/Join                         | READ group, READ topic    | refused | refused | denied  | changes
GroupService/Heartbeat                    | READ group                | refused | refused | denied  | answers
GroupService/FindCoordinator              | DESCRIBE group            | refused | refused | denied  | answers
GroupService/CommitOffsets                | READ group, READ topic    | refused | refused | denied  | changes
GroupService/FetchOffsets                 | DESCRIBE group, DESCRIBE topic | refused | refused | denied | shows
GroupService/StageOffsets     | READ group, READ topic, WRITE transactional id | refused | refused | denied | answers
GroupService/ListGroups                   | DESCRIBE group            | refused | refused | nothing | shows
GroupService/DescribeGroup                | DESCRIBE group            | refused | refused | denied  | shows
GroupService/ListGroupHistory             | DESCRIBE group, DESCRIBE topic | refused | refused | denied | shows
GroupService/ResetOffsets                 | READ group, READ topic    | refused | refused | denied  | changes
GroupService/ResetOffsets as previewed    | READ group, READ topic    | refused | refused | denied  | changes
GroupService/ResetOffsets of all          | READ group, READ topic    | refused | refused | denied  | changes
GroupService/DeleteOffsets                | DELETE group, READ topic  | refused | refused | denied  | changes
GroupService/DeleteOffsets of a partition | DELETE group, READ topic  | refused | refused | denied  | changes
GroupService/DeleteGroup                  | DELETE group              | refused | refused | denied  | changes
QueueService/Take                         | READ group, READ topic    | refused | refused | denied  | changes
QueueService/Work                         | READ group, READ topic    | refused | refused | denied  | changes
QueueService/Settle                       | READ group, READ topic    | refused | refused | denied  | changes
QueueService/FindQueueCoordinator         | DESCRIBE group            | refused | refused | denied  | answers
QueueService/CreateQueue                  | ALTER_CONFIGS group, READ topic | refused | refused | denied | changes
QueueService/AlterQueue                   | ALTER_CONFIGS group       | refused | refused | denied  | changes
QueueService/PauseQueue                   | ALTER_CONFIGS group       | refused | refused | denied  | changes
QueueService/ResumeQueue                  | ALTER_CONFIGS group       | refused | refused | denied  | changes
QueueService/ResetQueue                   | DELETE group, READ topic  | refused | refused | denied  | shows
QueueService/ResetQueue of all            | DELETE group, READ topic  | refused | refused | denied  | shows
QueueService/ReadQueueState               | DESCRIBE cluster          | refused | refused | denied  | shows
QueueService/CopyQueueState               | ALTER cluster             | refused | refused | denied  | answers
QueueService/RestoreQueueState            | ALTER cluster             | refused | refused | denied  | changes
QueueService/ListQueues                   | DESCRIBE group            | refused | refused | nothing | shows
QueueService/DescribeQueue                | DESCRIBE group            | refused | refused | denied  | shows
QueueService/ListLeases                   | DESCRIBE group            | refused | refused | denied  | answers
QueueService/RetryJobs                    | DELETE group              | refused | refused | denied  | changes
QueueService/ChangeJobs                   | DELETE group              | refused | refused | denied  | changes
QueueService/PurgeQueue                   | DELETE group              | refused | refused | denied  | changes
QueueService/DeleteQueue                  | DELETE group              | refused | refused | denied  | changes
TransactionService/InitTransactions       | WRITE transactional id    | refused | refused | denied  | changes
TransactionService/EndTransaction         | WRITE transactional id    | refused | refused | denied  | changes
TransactionService/ListTransactions       | DESCRIBE transactional id | refused | refused | nothing | shows
TransactionService/DescribeTransaction    | DESCRIBE transactional id | refused | refused | denied  | shows
TransactionService/AbortTransaction       | WRITE transactional id    | refused | refused | denied  | changes
TransactionService/DeleteTransactionalId  | WRITE transactional id    | refused | refused | denied  | changes
SchemaService/RegisterSchema              | WRITE subject             | refused | refused | denied  | changes
SchemaService/FindSchema                  | READ subject              | refused | refused | denied  | shows
SchemaService/GetSchema                   | READ subject              | refused | refused | denied  | shows
SchemaService/GetSchema by id             | READ subject              | refused | refused | denied  | shows
SchemaService/ListSubjects                | DESCRIBE subject          | refused | refused | nothing | shows
SchemaService/CheckSchema                 | READ subject              | refused | refused | denied  | answers
SchemaService/SetCompatibility            | ALTER_CONFIGS subject     | refused | refused | denied  | changes
SchemaService/SetCompatibility of all     | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
SchemaService/ExportSchemas               | DESCRIBE cluster, READ subject | refused | refused | denied | shows
SchemaService/ImportSchemas               | ALTER cluster             | refused | refused | denied  | changes
SchemaService/ReleaseSchemas              | ALTER cluster             | refused | refused | denied  | answers
SchemaService/DeleteSchemas               | DELETE subject            | refused | refused | denied  | changes
Health/Check                              | -                         | answers | refused | answers | answers
Health/Watch                              | -                         | answers | refused | answers | answers
Health/List                               | -                         | answers | refused | answers | answers
ServerReflection/ServerReflectionInfo     | -                         | answers | refused | answers | answers
"""
HTTP = """
GET /                                     | -                         | refused | refused | answers | answers
POST /                                    | -                         | refused | refused | answers | answers
GET /contexts                             | -                         | refused | refused | answers | answers
GET /subjects                             | DESCRIBE subject          | refused | refused | nothing | shows
POST /subjects/*                          | READ subject              | refused | refused | denied  | shows
DELETE /subjects/*                        | DELETE subject            | refused | refused | denied  | changes
GET /subjects/*/versions                  | DESCRIBE subject          | refused | refused | denied  | answers
POST /subjects/*/versions                 | WRITE subject             | refused | refused | denied  | changes
GET /subjects/*/versions/*                | READ subject              | refused | refused | denied  | shows
DELETE /subjects/*/versions/*             | DELETE subject            | refused | refused | denied  | changes
GET /subjects/*/versions/*/schema         | READ subject              | refused | refused | denied  | answers
GET /subjects/*/versions/*/referencedby   | DESCRIBE subject          | refused | refused | denied  | answers
GET /schemas                              | READ subject              | refused | refused | nothing | shows
GET /schemas/types                        | -                         | refused | refused | answers | answers
GET /schemas/ids/*                        | READ subject              | refused | refused | denied  | shows
GET /schemas/ids/*/schema                 | READ subject              | refused | refused | denied  | shows
GET /schemas/ids/*/subjects               | READ subject              | refused | refused | denied  | shows
GET /schemas/ids/*/versions               | READ subject              | refused | refused | denied  | shows
POST /compatibility/subjects/*/versions   | READ subject              | refused | refused | denied  | answers
POST /compatibility/subjects/*/versions/* | READ subject              | refused | refused | denied  | answers
GET /config                               | DESCRIBE cluster          | refused | refused | denied  | answers
PUT /config                               | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
PUT /config/* of all                      | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
DELETE /config                            | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
GET /config/*                             | DESCRIBE subject          | refused | refused | denied  | answers
PUT /config/*                             | ALTER_CONFIGS subject     | refused | refused | denied  | changes
DELETE /config/*                          | ALTER_CONFIGS subject     | refused | refused | denied  | changes
GET /mode                                 | DESCRIBE cluster          | refused | refused | denied  | answers
PUT /mode                                 | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
DELETE /mode                              | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
GET /mode/*                               | DESCRIBE subject          | refused | refused | denied  | answers
PUT /mode/*                               | ALTER_CONFIGS subject     | refused | refused | denied  | changes
PUT /mode/* to import       | ALTER_CONFIGS subject, ALTER_CONFIGS cluster | refused | refused | denied | changes
DELETE /mode/*                            | ALTER_CONFIGS subject     | refused | refused | denied  | changes
"""
CONSOLE = """
GetConsole                                | -                         | answers | refused | answers | answers
Login with a wrong password               | -                         | refused | refused | refused | refused
Logout                                    | -                         | answers | refused | answers | answers
ListOwnRights                             | READ topic                | refused | refused | answers | answers
SummarizeTopics                           | DESCRIBE topic            | refused | refused | nothing | shows
MeasureTopics                             | DESCRIBE topic            | refused | refused | denied  | shows
MeasureNodes                              | -                         | refused | refused | answers | answers
MeasureNodes of a topic                   | DESCRIBE topic            | refused | refused | denied  | answers
MeasureSizes                              | DESCRIBE topic            | refused | refused | nothing | shows
ListTopicGroups                           | DESCRIBE topic, DESCRIBE group | refused | refused | denied | shows
ListTopicGroups with no right to them     | DESCRIBE topic            | refused | refused | denied  | nothing
MeasureGroups                             | DESCRIBE group            | refused | refused | nothing | shows
MeasureGroups of a topic                  | DESCRIBE topic, DESCRIBE group | refused | refused | denied | shows
MeasureGroup                              | DESCRIBE group            | refused | refused | denied  | shows
DescribeNode                              | DESCRIBE cluster          | refused | refused | denied  | answers
ListUsers                                 | DESCRIBE cluster          | refused | refused | denied  | shows
ListAcls                                  | DESCRIBE cluster          | refused | refused | denied  | shows
ReadRecords                               | READ topic                | refused | refused | denied  | answers
GetRecord                                 | READ topic                | refused | refused | denied  | answers
FollowRecords                             | READ topic                | refused | refused | denied  | answers
ExportRecords                             | READ topic                | refused | refused | denied  | shows
DescribeTopicSchemas                      | WRITE topic               | refused | refused | denied  | answers
PrepareRecord                             | WRITE topic               | refused | refused | denied  | answers
ListBrokers                               | -                         | refused | refused | answers | answers
GetHealth                                 | DESCRIBE cluster          | refused | refused | denied  | answers
DescribeTopic                             | DESCRIBE topic            | refused | refused | denied  | shows
CreateTopic                               | CREATE new topic          | refused | refused | denied  | changes
ListSettings                              | DESCRIBE topic            | refused | refused | denied  | answers
ChangeSetting                             | ALTER_CONFIGS topic       | refused | refused | denied  | changes
AddPartitions                             | ALTER topic               | refused | refused | denied  | changes
DeleteTopic                               | DELETE topic              | refused | refused | denied  | changes
Publish                                   | WRITE topic               | refused | refused | denied  | changes
ListGroups                                | DESCRIBE group            | refused | refused | nothing | shows
ResetOffsets                              | READ group, READ topic    | refused | refused | denied  | changes
DeleteGroup                               | DELETE group              | refused | refused | denied  | changes
ListQueues                                | DESCRIBE group            | refused | refused | nothing | shows
DescribeQueue                             | DESCRIBE group            | refused | refused | denied  | shows
ListLeases                                | DESCRIBE group            | refused | refused | denied  | answers
PauseQueue                                | ALTER_CONFIGS group       | refused | refused | denied  | changes
ResumeQueue                               | ALTER_CONFIGS group       | refused | refused | denied  | changes
RetryJobs                                 | DELETE group              | refused | refused | denied  | changes
ListPrefixQuotas                          | DESCRIBE topic            | refused | refused | nothing | shows
ListMirrors                               | DESCRIBE new topic        | refused | refused | nothing | shows
PurgeQueue                                | DELETE group              | refused | refused | denied  | changes
DeleteQueue                               | DELETE group              | refused | refused | denied  | changes
ListSubjects                              | DESCRIBE subject          | refused | refused | nothing | shows
GetSchema                                 | READ subject              | refused | refused | denied  | shows
"""
KAFKA = """
Produce                                   | WRITE topic               | refused | refused | denied  | changes
Fetch                                     | READ topic                | refused | refused | denied  | answers
ListOffsets                               | DESCRIBE topic            | refused | refused | denied  | answers
Metadata                                  | DESCRIBE topic            | refused | refused | nothing | shows
OffsetCommit                              | READ group, READ topic    | refused | refused | denied  | changes
OffsetFetch                               | DESCRIBE group, DESCRIBE topic | refused | refused | denied | answers
FindCoordinator                           | DESCRIBE group            | refused | refused | denied  | answers
JoinGroup                                 | READ group                | refused | refused | denied  | answers
Heartbeat                                 | READ group                | refused | refused | denied  | answers
LeaveGroup                                | READ group                | refused | refused | denied  | answers
SyncGroup                                 | READ group                | refused | refused | denied  | answers
DescribeGroups                            | DESCRIBE group            | refused | refused | denied  | answers
ListGroups                                | DESCRIBE group            | refused | refused | nothing | shows
SaslHandshake                             | -                         | answers | answers | answers | answers
ApiVersions                               | -                         | answers | answers | answers | answers
CreateTopics                              | CREATE new topic          | refused | refused | denied  | changes
DeleteTopics                              | DELETE topic              | refused | refused | denied  | changes
DeleteTopics by id                        | DELETE topic              | refused | refused | denied  | changes
DeleteRecords                             | DELETE topic              | refused | refused | denied  | changes
InitProducerId                            | WRITE transactional id    | refused | refused | denied  | changes
InitProducerId without an id              | WRITE topic               | refused | refused | denied  | answers
OffsetForLeaderEpoch                      | DESCRIBE topic            | refused | refused | denied  | answers
AddPartitionsToTxn                        | WRITE transactional id, WRITE topic | refused | refused | denied | answers
AddOffsetsToTxn                           | WRITE transactional id, READ group | refused | refused | denied | answers
EndTxn                                    | WRITE transactional id    | refused | refused | denied  | answers
TxnOffsetCommit      | WRITE transactional id, READ group, READ topic | refused | refused | denied | answers
DescribeAcls                              | DESCRIBE cluster          | refused | refused | denied  | shows
CreateAcls                                | ALTER cluster             | refused | refused | denied  | changes
DeleteAcls                                | ALTER cluster             | refused | refused | denied  | changes
DescribeConfigs                           | DESCRIBE_CONFIGS topic    | refused | refused | denied  | answers
AlterConfigs                              | ALTER_CONFIGS topic       | refused | refused | denied  | changes
DescribeLogDirs                           | DESCRIBE cluster          | refused | refused | denied  | shows
SaslAuthenticate                          | -                         | answers | answers | answers | answers
CreatePartitions                          | ALTER topic               | refused | refused | denied  | changes
DeleteGroups                              | DELETE group              | refused | refused | denied  | changes
IncrementalAlterConfigs                   | ALTER_CONFIGS topic       | refused | refused | denied  | changes
ElectLeaders                              | ALTER cluster             | refused | refused | denied  | answers
AlterPartitionReassignments               | ALTER cluster             | refused | refused | denied  | answers
ListPartitionReassignments                | DESCRIBE cluster          | refused | refused | denied  | answers
OffsetDelete                              | DELETE group, READ topic  | refused | refused | denied  | changes
DescribeClientQuotas                      | DESCRIBE_CONFIGS cluster  | refused | refused | denied  | answers
AlterClientQuotas                         | ALTER_CONFIGS cluster     | refused | refused | denied  | changes
DescribeUserScramCredentials              | DESCRIBE cluster          | refused | refused | denied  | answers
AlterUserScramCredentials                 | ALTER cluster             | refused | refused | denied  | changes
DescribeCluster                           | -                         | refused | refused | answers | answers
DescribeProducers                         | READ topic                | refused | refused | denied  | answers
DescribeTransactions                      | DESCRIBE transactional id | refused | refused | denied  | answers
ListTransactions                          | DESCRIBE transactional id | refused | refused | nothing | answers
ConsumerGroupHeartbeat                    | READ group, DESCRIBE topic | refused | refused | denied | changes
ShareGroupHeartbeat                       | READ group, READ topic    | refused | refused | denied  | answers
ShareGroupDescribe                        | DESCRIBE group            | refused | refused | denied  | answers
ShareFetch                                | READ group, READ topic    | refused | refused | denied  | changes
ShareAcknowledge                          | READ group                | refused | refused | denied  | answers
DescribeShareGroupOffsets                 | DESCRIBE group, DESCRIBE topic | refused | refused | denied | answers
AlterShareGroupOffsets                    | DELETE group, READ topic  | refused | refused | denied  | answers
DeleteShareGroupOffsets                   | DELETE group, READ topic  | refused | refused | denied  | answers
ConsumerGroupDescribe                     | DESCRIBE group, DESCRIBE topic | refused | refused | denied | answers
DescribeTopicPartitions                   | DESCRIBE topic            | refused | refused | denied  | answers
"""
PACKAGES = {"Health": "grpc.health.v1", "ServerReflection": "grpc.reflection.v1alpha"}
"""Packages of the services that are not of penstock.v1."""


class Row(NamedTuple):
    call: str
    needs: tuple[str, ...]
    answers: dict[str, str]


def rows(table: str) -> list[Row]:
    """Read a table, without the calls that an older library of gRPC's health service lacks."""
    found = []
    for line in table.strip().splitlines():
        call, needs, *answers = (cell.strip() for cell in line.split("|"))
        if call == "Health/List" and not hasattr(health_pb2, "HealthListRequest"):
            continue
        rights = () if needs == "-" else tuple(need.strip() for need in needs.split(","))
        found.append(Row(call, rights, dict(zip(("nobody", "stranger", "without", "with"), answers, strict=True))))
    return found


def full_name(row: Row) -> str:
    """The name of a gRPC method on the wire."""
    name = row.call.partition(" ")[0]
    return f"/{PACKAGES.get(name.partition('/')[0], 'penstock.v1')}.{name}"
