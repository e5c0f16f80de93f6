"""A request for each gRPC method, which has an effect if it is allowed. Where a method can name things in two ways,
there is one for each. Several requests are those of a stream."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from penstock.backup.formats.backup_format import BackupSegmentBuilder
from penstock.backup.formats.tier_format import TierObjectName, with_table
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.internal.v1.data_pb2 import StoredBatch
from penstock.protocol.batch import NewRecord, build
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import backup_service_pb2 as backup
from penstock.v1 import cluster_service_pb2 as cluster
from penstock.v1 import common_pb2 as common
from penstock.v1 import consumer_service_pb2 as consumer
from penstock.v1 import group_service_pb2 as group
from penstock.v1 import key_service_pb2 as keys
from penstock.v1 import mirror_service_pb2 as mirror
from penstock.v1 import producer_service_pb2 as producer
from penstock.v1 import queue_service_pb2 as queue
from penstock.v1 import quota_service_pb2 as quota
from penstock.v1 import record_pb2 as record
from penstock.v1 import restore_point_service_pb2 as restore_point
from penstock.v1 import schema_service_pb2 as schema
from penstock.v1 import topic_service_pb2 as topic
from penstock.v1 import transaction_service_pb2 as transaction
from tests.access.source_users import copy_of_user
from tests.access.world import RECORD, SCHEMA, World
from tests.backup.old_index import index_object
from tests.cluster.transactions.transacting import transactional_batch
from tests.mirror.cluster.mirror_calls import stored

Requests = Message | Sequence[Message]
UNCOMMITTED = common.ISOLATION_READ_UNCOMMITTED


def produce(world: World) -> Requests:
    batch = build([NewRecord(b"key", b"value", 1_700_000_000_000)])
    item = producer.PartitionBatch(batch_number=1, topic_id=world.topic_id, batch=batch)
    return [producer.ProduceRequest(acks=common.ACKS_ALL, batches=[item])]


def produce_in_transaction(world: World) -> Requests:
    found = world.begins()
    batch = transactional_batch([b"value"], found.producer_id, found.producer_epoch)
    item = producer.PartitionBatch(batch_number=1, topic_id=world.topic_id, batch=batch)
    return [producer.ProduceRequest(acks=common.ACKS_ALL, batches=[item])]


def restore_user(world: World) -> Requests:
    change = metadata.UserChange(name=world.user, administrator=True)
    command = metadata.MetadataCommand(alter_users=metadata.AlterUsers(changes=[change]))
    return backup.RestoreMetadataRequest(entries=[command.SerializeToString()])


def restore_batches(world: World) -> Requests:
    """The topic has one record."""
    batch = build([NewRecord(b"key", b"value", 1_700_000_000_000)])
    restored = record.StoredBatch(base_offset=1, last_offset=1, batch=batch)
    return backup.RestoreBatchesRequest(topic_id=world.topic_id, backup=world.is_restored(), batches=[restored])


def attach_tier(world: World) -> Requests:
    """The location has a segment in the place of the topic's one record, and its index."""
    log, builder, batch = (
        world.has_tier(),
        BackupSegmentBuilder(),
        StoredBatch.FromString(stored(0).SerializeToString()),
    )
    batch.leader_epoch = log.epochs[-1].leader_epoch
    builder.add(batch)
    entry, segment = with_table(builder.finish(), world.topic_id, 1)
    path, index = index_object(TierObjectName(world.topic_id, 0, 1), [entry])
    Path(log.location, path).parent.mkdir(exist_ok=True)
    Path(log.location, entry.path(0)).write_bytes(segment)
    Path(log.location, path).write_bytes(index)
    return backup.AttachTierRequest(topic_id=world.topic_id, index=path, index_size_bytes=len(index))


def consume(world: World) -> Requests:
    position = consumer.ConsumePosition(assignment_id=1, topic_id=world.topic_id)
    return [
        consumer.ConsumeRequest(start=consumer.ConsumeStart(isolation=UNCOMMITTED)),
        consumer.ConsumeRequest(assign=consumer.ConsumeAssign(positions=[position])),
        consumer.ConsumeRequest(credit=consumer.ConsumeCredit(records=10, bytes=1000)),
    ]


def list_offsets(world: World) -> Requests:
    query = consumer.OffsetQuery(topic_id=world.topic_id, earliest=consumer.EarliestOffset())
    return consumer.ListOffsetsRequest(queries=[query], isolation=UNCOMMITTED)


def join(world: World, **subscription: Any) -> Requests:
    start = group.JoinStart(group_id=world.group, member_id=world.mark, subscription=group.Subscription(**subscription))
    return [group.JoinRequest(start=start)]


def stage(world: World) -> Requests:
    found = world.begins()
    return group.StageOffsetsRequest(
        group_id=world.group,
        offsets=[group.OffsetCommit(topic_id=world.topic_id, partition=0, offset=0)],
        producer_id=found.producer_id,
        producer_epoch=found.producer_epoch,
    )


def end_transaction(world: World) -> Requests:
    found = world.begins()
    return transaction.EndTransactionRequest(
        transactional_id=world.transactional_id,
        producer_id=found.producer_id,
        producer_epoch=found.producer_epoch,
        outcome=transaction.TRANSACTION_OUTCOME_COMMIT,
    )


def begun(world: World, request: type[Message]) -> Requests:
    world.begins()
    return request(transactional_id=world.transactional_id)


def delete_transactional_id(world: World) -> Requests:
    world.has_transactional_id()
    return transaction.DeleteTransactionalIdRequest(transactional_id=world.transactional_id)


def committed(world: World, request: type[Message], **fields: Any) -> Requests:
    return request(group_id=world.commits(), **fields)


def registered(world: World, request: type[Message], **fields: Any) -> Requests:
    world.registers()
    return request(subject=world.subject, **fields)


def new_acl(world: World) -> access.Acl:
    return access.Acl(
        principal=f"User:{world.user}",
        operation=access.OPERATION_ALL,
        resource_type=access.RESOURCE_TYPE_TOPIC,
        resource_name=world.topic,
    )


REQUESTS: dict[str, Callable[[World], Requests]] = {
    "AccessService/GetIdentity": lambda _: access.GetIdentityRequest(),
    "AccessService/ListUsers": lambda w: w.has_user() and access.ListUsersRequest(page_size=1000),
    "AccessService/AlterUser": lambda w: access.AlterUserRequest(name=w.user, administrator=True),
    "AccessService/DeleteUser": lambda w: w.has_user() and access.DeleteUserRequest(name=w.user),
    "AccessService/CreateToken": lambda w: access.CreateTokenRequest(user=w.user, lifetime=Duration(seconds=60)),
    "AccessService/CreateToken of the caller": lambda _: access.CreateTokenRequest(),
    "AccessService/RevokeToken": lambda w: access.RevokeTokenRequest(token_id=w.has_user(), user=w.user),
    "AccessService/ListAcls": lambda w: w.has_user() and access.ListAclsRequest(),
    "AccessService/AddAcls": lambda w: access.AddAclsRequest(acls=[new_acl(w)]),
    "AccessService/RemoveAcls": lambda w: (
        w.has_user() and access.RemoveAclsRequest(filters=[access.AclFilter(principal=f"User:{w.user}")])
    ),
    "AccessService/CheckAccess": lambda w: access.CheckAccessRequest(
        user=w.user,
        operation=access.OPERATION_READ,
        resource_type=access.RESOURCE_TYPE_TOPIC,
        resource_name="any",
    ),
    "QuotaService/ListQuotas": lambda w: w.has_limits() and quota.ListQuotasRequest(),
    "QuotaService/AlterQuotas": lambda w: quota.AlterQuotasRequest(changes=[w.limits]),
    "QuotaService/ListPrefixQuotas": lambda w: w.has_prefix_quota() and quota.ListPrefixQuotasRequest(),
    "QuotaService/AlterPrefixQuota": lambda w: w.prefix_quota,
    "RestorePointService/PauseCommits": lambda _: restore_point.PauseCommitsRequest(),
    "RestorePointService/ResumeCommits": lambda _: restore_point.ResumeCommitsRequest(),
    "RestorePointService/ListTransactionalOffsets": lambda _: restore_point.ListTransactionalOffsetsRequest(),
    "RestorePointService/DescribeLogEnds": lambda _: restore_point.DescribeLogEndsRequest(),
    "RestorePointService/GetLatestVersion": lambda _: restore_point.GetLatestVersionRequest(),
    "BackupService/ReadMetadata": lambda w: w.has_user() and backup.ReadMetadataRequest(),
    "BackupService/RestoreMetadata": restore_user,
    "BackupService/RestoreBatches": restore_batches,
    "BackupService/ListTiers": lambda w: w.has_tier() and backup.ListTiersRequest(is_latest=True),
    "BackupService/DescribeTier": lambda w: w.has_tier() and backup.DescribeTierRequest(topic_id=w.topic_id),
    "BackupService/AttachTier": attach_tier,
    "BackupService/UpdateTierLocation": lambda w: (
        w.has_tier() and backup.UpdateTierLocationRequest(state={"report": {"list_cursor": w.mark}})
    ),
    "BackupService/ReportBackup": lambda w: backup.ReportBackupRequest(location=w.has_report(), ended={"failure": "f"}),
    "BackupService/ListBackupReports": lambda w: w.has_report() and backup.ListBackupReportsRequest(),
    "BackupService/UnregisterBackupLocation": lambda w: backup.UnregisterBackupLocationRequest(location=w.has_report()),
    "MirrorService/CopyBatches": lambda w: mirror.CopyBatchesRequest(
        partitions=[{**w.has_mirror(), "batches": [stored(0)]}]
    ),
    "MirrorService/CopyOffsets": lambda w: mirror.CopyOffsetsRequest(group_id=w.group, offsets=[w.has_mirror()]),
    "MirrorService/UpdateMirrorState": lambda w: mirror.UpdateMirrorStateRequest(
        partitions=[{**w.has_mirror(), "state": {"source_epoch": 1}}]
    ),
    "MirrorService/ReadAccess": lambda w: w.has_user() and mirror.ReadAccessRequest(),
    "MirrorService/CopyAccess": lambda w: copy_of_user(w.user),
    "MirrorService/ListMirrors": lambda w: w.has_mirror() and mirror.ListMirrorsRequest(page_size=1000),
    "ClusterService/GetMetadata": lambda _: cluster.GetMetadataRequest(),
    "ClusterService/GetMetadata by id": lambda w: cluster.GetMetadataRequest(
        topics=cluster.TopicSelection(topic_ids=[w.topic_id])
    ),
    "ClusterService/WatchMetadata": lambda _: [cluster.WatchMetadataRequest()],
    "ClusterService/ListBrokers": lambda _: cluster.ListBrokersRequest(),
    "ClusterService/GetHealth": lambda _: cluster.GetHealthRequest(),
    "ClusterService/GetBrokerUsage": lambda _: cluster.GetBrokerUsageRequest(),
    "ClusterService/ListClients": lambda _: cluster.ListClientsRequest(measure_ms=1),
    "ClusterService/ListLogs": lambda _: cluster.ListLogsRequest(),
    "ClusterService/CompactStore": lambda _: cluster.CompactStoreRequest(validate_only=True),
    "ClusterService/CheckStore": lambda w: cluster.CheckStoreRequest(topic_id=w.topic_id),
    "ClusterService/GiveUpRecords": lambda w: cluster.GiveUpRecordsRequest(topic_id=w.topic_id),
    "ClusterService/CheckDowntime": lambda _: cluster.CheckDowntimeRequest(node_id=1),
    "ClusterService/RetireBroker": lambda _: cluster.RetireBrokerRequest(node_id=1, validate_only=True),
    "ClusterService/UndrainBroker": lambda _: cluster.UndrainBrokerRequest(node_id=1, validate_only=True),
    "ClusterService/ReleaseDowntime": lambda _: cluster.ReleaseDowntimeRequest(node_id=1),
    "ClusterService/SetCopyThrottle": lambda _: cluster.SetCopyThrottleRequest(),
    "ClusterService/ChangeVoters": lambda _: cluster.ChangeVotersRequest(node_id=1, voter=True, validate_only=True),
    "TopicService/CreateTopic": lambda w: topic.CreateTopicRequest(name=w.new_topic),
    "TopicService/ListTopics": lambda _: topic.ListTopicsRequest(page_size=1000),
    "TopicService/DescribeTopic": lambda w: topic.DescribeTopicRequest(name=w.topic),
    "TopicService/DescribeTopic by id": lambda w: topic.DescribeTopicRequest(topic_id=w.topic_id),
    "TopicService/AlterTopic": lambda w: topic.AlterTopicRequest(
        name=w.topic, config=topic.TopicConfig(retention_bytes=1_000_000)
    ),
    "TopicService/AddPartitions": lambda w: topic.AddPartitionsRequest(name=w.topic, partitions=2),
    "TopicService/DeleteTopic": lambda w: topic.DeleteTopicRequest(name=w.topic),
    "TopicService/DeleteTopic by id": lambda w: topic.DeleteTopicRequest(topic_id=w.topic_id),
    "TopicService/TrimPartitions": lambda w: topic.TrimPartitionsRequest(
        partitions=[topic.PartitionTrim(topic_id=w.topic_id, before_offset=1)]
    ),
    "TopicService/ReassignPartitions": lambda w: topic.ReassignPartitionsRequest(
        partitions=[topic.PartitionReassignment(topic_id=w.topic_id, replicas=[1])]
    ),
    "TopicService/ElectPreferredLeaders": lambda _: topic.ElectPreferredLeadersRequest(),
    "ProducerService/InitProducer": lambda _: producer.InitProducerRequest(),
    "ProducerService/Produce": produce,
    "ProducerService/Produce in a transaction": produce_in_transaction,
    "ProducerService/Publish": lambda w: producer.PublishRequest(topic=w.topic, records=[RECORD]),
    "KeyService/GetKeys": lambda w: keys.GetKeysRequest(topic=w.has_key_index(), keys=[RECORD.key]),
    "KeyService/GetKeyHistory": lambda w: keys.GetKeyHistoryRequest(topic=w.has_key_index(), key=RECORD.key),
    "KeyService/AppendToKey": lambda w: keys.AppendToKeyRequest(topic=w.has_key_index(), key=b"new", records=[{}]),
    "ConsumerService/Consume": consume,
    "ConsumerService/ListOffsets": list_offsets,
    "ConsumerService/Subscribe": lambda w: [consumer.SubscribeRequest(topics=[w.topic])],
    "ConsumerService/Subscribe in a group": lambda w: [consumer.SubscribeRequest(topics=[w.topic], group=w.group)],
    "ConsumerService/Acknowledge": lambda w: consumer.AcknowledgeRequest(position=w.subscribes()),
    "GroupService/Join": lambda w: join(w, topics=[w.topic]),
    "GroupService/Heartbeat": lambda w: group.HeartbeatRequest(group_id=w.group, member_id=w.joins()),
    "GroupService/FindCoordinator": lambda w: group.FindCoordinatorRequest(group_id=w.group),
    "GroupService/CommitOffsets": lambda w: group.CommitOffsetsRequest(group_id=w.group, offsets=[w.commit]),
    "GroupService/FetchOffsets": lambda w: committed(w, group.FetchOffsetsRequest),
    "GroupService/StageOffsets": stage,
    "GroupService/ListGroups": lambda w: w.commits() and group.ListGroupsRequest(page_size=1000),
    "GroupService/DescribeGroup": lambda w: committed(w, group.DescribeGroupRequest),
    "GroupService/ListGroupHistory": lambda w: committed(w, group.ListGroupHistoryRequest),
    "GroupService/ResetOffsets": lambda w: committed(
        w, group.ResetOffsetsRequest, topics=[w.topic], earliest=consumer.EarliestOffset()
    ),
    "GroupService/ResetOffsets as previewed": lambda w: group.ResetOffsetsRequest(
        group_id=w.group, previewed={"resets": w.previews()}
    ),
    "GroupService/ResetOffsets of all": lambda w: committed(
        w, group.ResetOffsetsRequest, earliest=consumer.EarliestOffset()
    ),
    "GroupService/DeleteOffsets": lambda w: committed(w, group.DeleteOffsetsRequest, topics=[w.topic]),
    "GroupService/DeleteOffsets of a partition": lambda w: committed(
        w, group.DeleteOffsetsRequest, partitions=[{"topic_id": w.commit.topic_id}]
    ),
    "GroupService/DeleteGroup": lambda w: committed(w, group.DeleteGroupRequest),
    "QueueService/Take": lambda w: queue.TakeRequest(queue=w.has_queue(), topics=[w.topic]),
    "QueueService/Work": lambda w: [queue.TakeRequest(queue=w.has_queue(), topics=[w.topic])],
    "QueueService/Settle": lambda w: queue.SettleRequest(
        queue=w.group, settlements=[queue.Settlement(receipt=w.has_lease(), action=queue.SETTLEMENT_ACTION_DONE)]
    ),
    "QueueService/FindQueueCoordinator": lambda w: queue.FindQueueCoordinatorRequest(queue=w.has_queue()),
    "QueueService/CreateQueue": lambda w: queue.CreateQueueRequest(queue=w.group, topics=[w.topic]),
    "QueueService/AlterQueue": lambda w: queue.AlterQueueRequest(queue=w.has_queue(), settings={"max_open": 7}),
    "QueueService/PauseQueue": lambda w: queue.PauseQueueRequest(queue=w.has_queue()),
    "QueueService/ResumeQueue": lambda w: queue.ResumeQueueRequest(queue=w.has_paused_queue()),
    "QueueService/ResetQueue": lambda w: queue.ResetQueueRequest(queue=w.has_queue(), topics=[w.topic], earliest={}),
    "QueueService/ResetQueue of all": lambda w: queue.ResetQueueRequest(queue=w.has_queue(), earliest={}),
    "QueueService/ReadQueueState": lambda w: queue.ReadQueueStateRequest(queue=w.has_queue()),
    "QueueService/CopyQueueState": lambda w: queue.CopyQueueStateRequest(queue=w.has_queue()),
    "QueueService/RestoreQueueState": lambda w: queue.RestoreQueueStateRequest(
        queue=w.has_queue(), state={"partitions": [{"topic": w.topic, "cursor": 1, "jobs": [{"offset": 0}]}]}
    ),
    "QueueService/ListQueues": lambda w: w.has_queue() and queue.ListQueuesRequest(page_size=1000),
    "QueueService/DescribeQueue": lambda w: queue.DescribeQueueRequest(queue=w.has_queue()),
    "QueueService/ListLeases": lambda w: queue.ListLeasesRequest(queue=w.has_queue()),
    "QueueService/RetryJobs": lambda w: queue.RetryJobsRequest(queue=w.has_dead_letter()),
    "QueueService/ChangeJobs": lambda w: queue.ChangeJobsRequest(
        queue=w.has_queue(), action="drop", jobs=[queue.QueueOffset(topic=w.topic)]
    ),
    "QueueService/PurgeQueue": lambda w: queue.PurgeQueueRequest(
        queue=w.has_queue(), below=[queue.QueueOffset(topic=w.topic, offset=1)]
    ),
    "QueueService/DeleteQueue": lambda w: queue.DeleteQueueRequest(queue=w.has_queue()),
    "TransactionService/InitTransactions": lambda w: transaction.InitTransactionsRequest(
        transactional_id=w.transactional_id, instance_id=w.mark
    ),
    "TransactionService/EndTransaction": end_transaction,
    "TransactionService/ListTransactions": lambda w: w.begins() and transaction.ListTransactionsRequest(page_size=1000),
    "TransactionService/DescribeTransaction": lambda w: begun(w, transaction.DescribeTransactionRequest),
    "TransactionService/AbortTransaction": lambda w: begun(w, transaction.AbortTransactionRequest),
    "TransactionService/DeleteTransactionalId": delete_transactional_id,
    "SchemaService/RegisterSchema": lambda w: schema.RegisterSchemaRequest(
        subject=w.subject, schema=schema.Schema(text=SCHEMA)
    ),
    "SchemaService/FindSchema": lambda w: registered(w, schema.FindSchemaRequest, schema=schema.Schema(text=SCHEMA)),
    "SchemaService/GetSchema": lambda w: registered(w, schema.GetSchemaRequest),
    "SchemaService/GetSchema by id": lambda w: schema.GetSchemaRequest(id=w.registers(w.own_schema)),
    "SchemaService/ListSubjects": lambda w: w.registers() and schema.ListSubjectsRequest(page_size=1000),
    "SchemaService/CheckSchema": lambda w: registered(w, schema.CheckSchemaRequest, schema=schema.Schema(text=SCHEMA)),
    "SchemaService/SetCompatibility": lambda w: registered(
        w, schema.SetCompatibilityRequest, compatibility=schema.COMPATIBILITY_FULL
    ),
    "SchemaService/SetCompatibility of all": lambda w: schema.SetCompatibilityRequest(
        compatibility=schema.Compatibility.Value(f"COMPATIBILITY_{w.other_level()}")
    ),
    "SchemaService/ExportSchemas": lambda w: w.registers() and schema.ExportSchemasRequest(),
    "SchemaService/ImportSchemas": lambda w: schema.ImportSchemasRequest(
        versions=[
            schema.SchemaVersion(
                subject=w.subject, version=2, id=w.registers() + 1000, schema=schema.Schema(text=SCHEMA)
            )
        ]
    ),
    "SchemaService/ReleaseSchemas": lambda w: schema.ReleaseSchemasRequest(),
    "SchemaService/DeleteSchemas": lambda w: registered(w, schema.DeleteSchemasRequest),
    "Health/Check": lambda _: health_pb2.HealthCheckRequest(),
    "Health/List": lambda _: health_pb2.HealthListRequest(),
    "Health/Watch": lambda _: [health_pb2.HealthCheckRequest()],
    "ServerReflection/ServerReflectionInfo": lambda _: [reflection_pb2.ServerReflectionRequest(list_services="")],
}
