"""What one call is about: a topic, a group, a transactional id, a subject and a user of its own, which only
administrators may see; and what an administrator sees of them."""

import uuid
from typing import Any

from penstock.v1 import access_service_pb2 as access
from penstock.v1 import (
    backup_service_pb2,
    backup_service_pb2_grpc,
    common_pb2,
    consumer_service_pb2,
    group_service_pb2,
    mirror_service_pb2,
    mirror_service_pb2_grpc,
    producer_service_pb2,
    queue_service_pb2,
    queue_service_pb2_grpc,
    quota_service_pb2,
    quota_service_pb2_grpc,
    schema_service_pb2,
    topic_service_pb2,
    transaction_service_pb2,
)
from tests.access.callers import Caller
from tests.access.grpc_call import GrpcCall
from tests.access.http_caller import HttpCaller
from tests.mirror.cluster.mirror_calls import setting

RECORD = producer_service_pb2.PublishRecord(key=b"key", value=b"value")
SCHEMA = '{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}'


class World:
    """All names contain `mark`, so an answer without it has shown nothing."""

    def __init__(self, root: Caller, root_http: HttpCaller) -> None:
        self._root = root
        self.http = root_http
        self._streams: list[GrpcCall] = []
        self._quotas = quota_service_pb2_grpc.QuotaServiceStub(root.channel)
        self._queues = queue_service_pb2_grpc.QueueServiceStub(root.channel)
        self._mirrors = mirror_service_pb2_grpc.MirrorServiceStub(root.channel)
        self._backups = backup_service_pb2_grpc.BackupServiceStub(root.channel)
        self._is_tiered = False
        self._has_report = False
        self._mirrored: dict[str, Any] | None = None
        self.mark = uuid.uuid4().hex[:12]
        self.topic, self.new_topic, self.group = f"t-{self.mark}", f"new-{self.mark}", f"g-{self.mark}"
        self.transactional_id, self.subject, self.user = f"x-{self.mark}", f"s-{self.mark}", f"u-{self.mark}"
        created = root.call(root.topics.CreateTopic, topic_service_pb2.CreateTopicRequest(name=self.topic))
        self.topic_id = created.topic.topic_id
        root.call(root.producer.Publish, producer_service_pb2.PublishRequest(topic=self.topic, records=[RECORD]))

    def name_of(self, resource: str) -> str:
        """The name for an ACL."""
        return "kafka-cluster" if resource == "cluster" else str(getattr(self, resource.replace(" ", "_")))

    # ---- what some calls need

    @property
    def partition(self) -> common_pb2.TopicPartition:
        return common_pb2.TopicPartition(topic_id=self.topic_id, partition=0)

    @property
    def commit(self) -> group_service_pb2.OffsetCommit:
        return group_service_pb2.OffsetCommit(topic_id=self.topic_id, partition=0, offset=1)

    def commits(self) -> str:
        """The group has a committed offset."""
        request = group_service_pb2.CommitOffsetsRequest(group_id=self.group, offsets=[self.commit])
        (result,) = self._root.persistently(self._root.groups.CommitOffsets, request).results
        assert not result.HasField("error"), result
        return self.group

    def previews(self) -> list[group_service_pb2.OffsetReset]:
        """A move of the group's committed offset to the start has been previewed."""
        request = group_service_pb2.ResetOffsetsRequest(group_id=self.commits(), earliest={}, validate_only=True)
        return list(self._root.persistently(self._root.groups.ResetOffsets, request).resets)

    def registers(self, text: str = SCHEMA) -> int:
        """The subject has a schema."""
        request = schema_service_pb2.RegisterSchemaRequest(
            subject=self.subject, schema=schema_service_pb2.Schema(text=text)
        )
        return int(self._root.call(self._root.schemas.RegisterSchema, request).registered.id)

    def has_transactional_id(self) -> Any:
        init = transaction_service_pb2.InitTransactionsRequest(
            transactional_id=self.transactional_id, instance_id=self.mark
        )
        return self._root.persistently(self._root.transactions.InitTransactions, init)

    def begins(self) -> Any:
        """A transaction is open."""
        found = self.has_transactional_id()
        staged = group_service_pb2.StageOffsetsRequest(
            group_id=self.commits(),
            offsets=[self.commit],
            producer_id=found.producer_id,
            producer_epoch=found.producer_epoch,
        )
        (result,) = self._root.call(self._root.groups.StageOffsets, staged).results
        assert not result.HasField("error"), result
        return found

    def joins(self) -> str:
        """The group has a member, until `close`."""
        subscription = group_service_pb2.Subscription(topics=[self.topic])
        start = group_service_pb2.JoinStart(group_id=self.group, member_id=self.mark, subscription=subscription)
        stream = GrpcCall(self._root.channel, "/penstock.v1.GroupService/Join")
        self._streams.append(stream)
        stream.ask([group_service_pb2.JoinRequest(start=start)], self._root.metadata)
        return self.mark

    def subscribes(self) -> str:
        """The group has a subscriber, until `close`. Return the position of its first response."""
        stream = GrpcCall(self._root.channel, "/penstock.v1.ConsumerService/Subscribe")
        self._streams.append(stream)
        request = consumer_service_pb2.SubscribeRequest(topics=[self.topic], group=self.group)
        return str(stream.ask([request], self._root.metadata).position)

    def has_queue(self, **settings: Any) -> str:
        """A queue has the group's name, and the topic's record as a job."""
        request = queue_service_pb2.CreateQueueRequest(queue=self.group, settings=settings, topics=[self.topic])
        self._root.persistently(self._queues.CreateQueue, request)
        self._await_jobs(lambda counts: counts.waiting)
        return self.group

    def has_paused_queue(self) -> str:
        self._root.persistently(self._queues.PauseQueue, queue_service_pb2.PauseQueueRequest(queue=self.has_queue()))
        return self.group

    def has_lease(self, **settings: Any) -> bytes:
        """A worker holds the queue's job. Return its receipt."""
        take = queue_service_pb2.TakeRequest(queue=self.has_queue(**settings), topics=[self.topic])
        (job,) = self._root.call(self._queues.Take, take).jobs
        return job.receipt

    def has_dead_letter(self) -> str:
        """The queue has given its job up."""
        root, letters = self._root, f"dead-{self.mark}"
        root.call(root.topics.CreateTopic, topic_service_pb2.CreateTopicRequest(name=letters))
        receipt = self.has_lease(dead_letter_topic=letters)
        given_up = queue_service_pb2.Settlement(receipt=receipt, action=queue_service_pb2.SETTLEMENT_ACTION_GIVE_UP)
        root.call(self._queues.Settle, queue_service_pb2.SettleRequest(queue=self.group, settlements=[given_up]))
        self._await_jobs(lambda counts: not counts.open)
        return self.group

    def _await_jobs(self, is_wanted: Any) -> None:
        request = queue_service_pb2.DescribeQueueRequest(queue=self.group)
        while not is_wanted(self._root.call(self._queues.DescribeQueue, request).summary.counts):
            pass

    def close(self) -> None:
        """End what is open."""
        for stream in self._streams:
            stream.close()

    @property
    def own_schema(self) -> str:
        """A schema that no other subject has."""
        return f'{{"type":"fixed","name":"F{self.mark}","size":1}}'

    def other_level(self) -> str:
        """A level that is not the present one of the registry."""
        return "BACKWARD" if self.http.call("GET", "/config").json["compatibilityLevel"] == "FULL" else "FULL"

    def has_user(self) -> str:
        """The user exists, with a token, whose id is returned, and an ACL."""
        made = self._root.call(self._root.access.CreateToken, access.CreateTokenRequest(user=self.user))
        self._root.allow(f"User:{self.user}", access.OPERATION_READ, access.RESOURCE_TYPE_TOPIC, self.topic)
        return str(made.created.token_id)

    @property
    def limits(self) -> quota_service_pb2.QuotaChange:
        """Of the user."""
        return quota_service_pb2.QuotaChange(
            entity=quota_service_pb2.QuotaEntity(user=self.user), put={"producer_byte_rate": 1e9}
        )

    def has_limits(self) -> bool:
        """The user has them."""
        request = quota_service_pb2.AlterQuotasRequest(changes=[self.limits])
        self._root.call(self._quotas.AlterQuotas, request)
        return True

    @property
    def prefix_quota(self) -> quota_service_pb2.AlterPrefixQuotaRequest:
        """The prefix is the topic's name."""
        return quota_service_pb2.AlterPrefixQuotaRequest(prefix=self.topic, put={"groups": 5})

    def has_prefix_quota(self) -> bool:
        """It is set."""
        self._root.call(self._quotas.AlterPrefixQuota, self.prefix_quota)
        return True

    def is_restored(self) -> str:
        """The topic is being restored from the backup whose name is returned."""
        config = topic_service_pb2.TopicConfig(restoring=self.mark)
        self._root.call(
            self._root.topics.AlterTopic, topic_service_pb2.AlterTopicRequest(name=self.topic, config=config)
        )
        return self.mark

    def has_key_index(self) -> str:
        """The topic has `key_index`."""
        request = topic_service_pb2.AlterTopicRequest(name=self.topic, config={"key_index": True})
        self._root.call(self._root.topics.AlterTopic, request)
        return self.topic

    def has_tier(self) -> backup_service_pb2.DescribeTierResponse:
        """The topic has `remote_storage`. Return what its leader tells a backup."""
        request = topic_service_pb2.AlterTopicRequest(name=self.topic, config={"remote_storage": True})
        self._root.call(self._root.topics.AlterTopic, request)
        self._is_tiered = True
        describe = backup_service_pb2.DescribeTierRequest(topic_id=self.topic_id)
        return self._root.call(self._backups.DescribeTier, describe)

    def has_report(self) -> str:
        """A single run has reported a backup to the location that is returned."""
        request = backup_service_pb2.ReportBackupRequest(location=f"/{self.mark}", ended={"backup": "b"})
        self._root.call(self._backups.ReportBackup, request)
        self._has_report = True
        return request.location

    def has_mirror(self) -> dict[str, Any]:
        """The new topic is there, and mirrored. Return what a mirror says to write to its partition."""
        request = topic_service_pb2.CreateTopicRequest(name=self.new_topic, config={"mirror": setting("token")})
        created = self._root.call(self._root.topics.CreateTopic, request)
        self._mirrored = {"topic_id": created.topic.topic_id, "token": "token"}
        return self._mirrored

    # ---- what is there

    def state(self) -> dict[str, object]:
        """All that a call could have changed."""
        return {
            "topics": self._topics(),
            "offsets": self._offsets(),
            "groups": self._groups(),
            "queues": self._jobs(),
            "transactions": self._transactions(),
            "subjects": self._subjects(),
            "access": self._access(),
            "limits": self._limits(),
            "mirror": self._mirror(),
            "tiers": self._tiers(),
            "reports": self._reports(),
        }

    def _reports(self) -> list[str]:
        if not self._has_report:
            return []
        listed = self._root.call(self._backups.ListBackupReports, backup_service_pb2.ListBackupReportsRequest())
        return [str(report) for report in listed.reports if self.mark in report.location]

    def _tiers(self) -> list[str]:
        if not self._is_tiered:
            return []
        listed = self._root.call(self._backups.ListTiers, backup_service_pb2.ListTiersRequest(is_latest=True))
        reported = [self.mark] if listed.state.report.list_cursor == self.mark else []
        return [str(tier) for tier in listed.tiers if tier.topic_id == self.topic_id] + reported

    def _mirror(self) -> list[str]:
        if self._mirrored is None:
            return []
        end = mirror_service_pb2.CopyBatchesRequest(partitions=[self._mirrored])
        state = mirror_service_pb2.UpdateMirrorStateRequest(partitions=[self._mirrored])
        calls = ((self._mirrors.CopyBatches, end), (self._mirrors.UpdateMirrorState, state))
        return [str(self._root.persistently(method, request)) for method, request in calls]

    def _limits(self) -> list[str]:
        listed = self._root.call(self._quotas.ListQuotas, quota_service_pb2.ListQuotasRequest())
        of_prefixes = self._root.call(self._quotas.ListPrefixQuotas, quota_service_pb2.ListPrefixQuotasRequest())
        return [str(one) for one in (*listed.quotas, *of_prefixes.quotas) if self.mark in str(one)]

    def _topics(self) -> list[object]:
        root = self._root
        listed = root.call(root.topics.ListTopics, topic_service_pb2.ListTopicsRequest(page_size=1000))
        return [
            (topic.name, len(topic.partitions), str(topic.config)) for topic in listed.topics if self.mark in topic.name
        ]

    def _offsets(self) -> list[object]:
        root, queries = self._root, []
        for end in ("earliest", "latest"):
            query = consumer_service_pb2.OffsetQuery(topic_id=self.topic_id)
            getattr(query, end).SetInParent()
            queries.append(query)
        request = consumer_service_pb2.ListOffsetsRequest(
            queries=queries, isolation=common_pb2.ISOLATION_READ_UNCOMMITTED
        )
        return [result.found.offset for result in root.call(root.consumer.ListOffsets, request).results]

    def _groups(self) -> list[object]:
        root = self._root
        listed = root.call(root.groups.ListGroups, group_service_pb2.ListGroupsRequest(page_size=1000))
        if not any(group.group_id == self.group for group in listed.groups):
            return []
        found = root.call(root.groups.DescribeGroup, group_service_pb2.DescribeGroupRequest(group_id=self.group))
        members = [(member.member_id, str(member.subscription)) for member in found.members]
        return [found.group.group_id, *members] + [
            (row.partition, row.committed.offset, row.committed.commit_time_ms) for row in found.partitions
        ]

    def _jobs(self) -> list[object]:
        listed = self._root.call(self._queues.ListQueues, queue_service_pb2.ListQueuesRequest(page_size=1000))
        return [
            (str(one.settings), one.paused, one.counts.open, one.counts.purged)
            for one in listed.queues
            if one.queue == self.group
        ]

    def _transactions(self) -> list[object]:
        root = self._root
        request = transaction_service_pb2.ListTransactionsRequest(page_size=1000)
        return [
            (one.transactional_id, one.state, one.producer_id, one.producer_epoch)
            for one in root.call(root.transactions.ListTransactions, request).transactions
            if self.mark in one.transactional_id
        ]

    def _subjects(self) -> list[object]:
        root = self._root
        request = schema_service_pb2.ListSubjectsRequest(page_size=1000, include_deleted=True)
        listed = root.call(root.schemas.ListSubjects, request)
        modes = [self.http.call("GET", path).json for path in ("/mode", f"/mode/{self.subject}")]
        return [listed.compatibility, modes, *(str(one) for one in listed.subjects if self.mark in one.subject)]

    def _access(self) -> list[object]:
        root = self._root
        users = root.call(root.access.ListUsers, access.ListUsersRequest(page_size=1000)).users
        acls = root.call(root.access.ListAcls, access.ListAclsRequest()).acls
        return [str(one) for one in (*users, *acls)]
