"""Every public call that writes: what it needs before, its request, and how its effect is found afterwards."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from penstock.internal.v1 import metadata_pb2
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.quotas import QuotaEntity
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import backup_service_pb2 as backups
from penstock.v1 import cluster_service_pb2 as cluster
from penstock.v1 import group_service_pb2 as groups
from penstock.v1 import key_service_pb2 as keys
from penstock.v1 import mirror_service_pb2 as mirrors
from penstock.v1 import producer_service_pb2 as producers
from penstock.v1 import queue_service_pb2 as queues
from penstock.v1 import quota_service_pb2 as quotas
from penstock.v1 import schema_service_pb2 as schemas
from penstock.v1 import topic_service_pb2 as topics
from penstock.v1 import transaction_service_pb2 as transactions
from tests.access.source_users import copy_of_user

READING = ("Get", "List", "Describe", "Check", "Find", "Fetch", "Read", "Export", "Watch", "Consume")
"""How the names of calls begin that write nothing."""
NOT_PLAYED = {
    "Produce": "a stream at the leader; the worlds `cluster` judge each batch's error",
    "Join": "a stream at the coordinator; the worlds `cluster` and `members` judge it",
    "Heartbeat": "it changes only a timer of the node that is asked",
    "Subscribe": "a stream; it writes only what Join and Acknowledge write",
    "Acknowledge": "it needs a subscriber; tests/node/services/subscriptions/test_ended_nodes.py has its outcomes",
    "InitProducer": "nobody can see that an id was used up",
    "CompactStore": "it restarts the node that is asked, and calls no other",
    "GiveUpRecords": "it needs a damaged store, is not passed on, and may be repeated",
    "AttachTier": "it is not passed on, and may be repeated",
    "PauseCommits": "it stores nothing, and ends by itself",
    "ResumeCommits": "a pause that runs out has the same effect",
    "UndrainBroker": "the node that is asked registers again, as it does after each fault",
    "ReleaseDowntime": "a reservation that expires has the same effect",
    "SetCopyThrottle": "it is passed on like ReassignPartitions, and the controller refuses nothing of it",
    "ElectPreferredLeaders": "a failover has the same effect",
}
TOKEN = "token"
MIRROR = str(MirrorSetting(MirrorOrigin("source", "topic", bytes(16)), TOKEN))
OBSERVER = 4
HOUR = {"seconds": 3_600}

WRITES: dict[str, tuple[Callable[..., Awaitable[Write]], int]] = {}
"""By the name of the call: what prepares one, and how many a world makes."""


class Write(NamedTuple):
    """A call that is ready to be made."""

    request: Any
    has_effect: Callable[[], Awaitable[bool]]
    node: Callable[[], int] = lambda: 0
    """Whom to ask. 0: any node."""

    @property
    def name(self):
        return self.request.DESCRIPTOR.name.removesuffix("Request")


def plays(count=1):
    """Register a function by the call that its name spells."""

    def register(prepare):
        WRITES[prepare.__name__.title().replace("_", "")] = prepare, count
        return prepare

    return register


def draw_writes(caller):
    """Begin to prepare the calls of a world. Only one of those that change the observer is among them."""
    left_out = ("RetireBroker", "ChangeVoters")[caller.world.seed % 2]
    return [prepare(caller) for name, (prepare, count) in WRITES.items() if name != left_out for _ in range(count)]


# ---- topics and records


@plays(3)
async def create_topic(caller):
    name = caller.name()
    request = topics.CreateTopicRequest(name=name, partitions=1, replication_factor=caller.rng.choice((1, 3)))
    return Write(request, caller.ever(lambda image: name in image.topic_ids))


@plays()
async def alter_topic(caller):
    topic = await caller.topic()
    request = topics.AlterTopicRequest(name=topic.name, config={"max_batch_bytes": 77_777})
    return Write(request, caller.ever(lambda image: image.topics[topic.topic_id].config.max_batch_bytes == 77_777))


@plays()
async def add_partitions(caller):
    topic = await caller.topic()
    request = topics.AddPartitionsRequest(name=topic.name, partitions=2)
    return Write(request, caller.ever(lambda image: len(image.topics[topic.topic_id].partitions) == 2))


@plays()
async def delete_topic(caller):
    name = (await caller.topic()).name
    return Write(topics.DeleteTopicRequest(name=name), caller.ever(lambda image: name not in image.topic_ids))


@plays()
async def trim_partitions(caller):
    topic = await caller.topic(records=2)

    async def has_effect():
        replica = caller.world.machines[caller.leader(topic)()].broker.replicas.find((topic.topic_id, 0))
        return replica.log_start_offset == 1

    request = topics.TrimPartitionsRequest(partitions=[{"topic_id": topic.topic_id, "before_offset": 1}])
    return Write(request, has_effect, caller.leader(topic))


@plays()
async def reassign_partitions(caller):
    topic = await caller.topic()
    target = tuple(reversed(topic.partitions[0].replicas))
    request = topics.ReassignPartitionsRequest(partitions=[{"topic_id": topic.topic_id, "replicas": target}])
    return Write(request, caller.ever(lambda image: image.partition(topic.topic_id, 0).replicas == target))


@plays(2)
async def publish(caller):
    topic, value = await caller.topic(), caller.name().encode()
    request = producers.PublishRequest(topic=topic.name, records=[{"value": value}])
    if caller.rng.random() < 0.7:
        request.request_id, request.partition, request.expected_offset = caller.name(), 0, 0
    return Write(request, caller.has_record(topic, value))


@plays()
async def append_to_key(caller):
    topic, value = await caller.topic(key_index=True), caller.name().encode()
    request = keys.AppendToKeyRequest(topic=topic.name, key=b"key", records=[{"value": value}])
    if caller.rng.random() < 0.7:
        request.request_id = caller.name()
    return Write(request, caller.has_record(topic, value))


def _stored_batch():
    return {"batch": build([NewRecord(None, b"copy", 1)]), "append_time_ms": 1}


@plays()
async def restore_batches(caller):
    topic = await caller.topic(restoring="backup")
    request = backups.RestoreBatchesRequest(topic_id=topic.topic_id, backup="backup", batches=[_stored_batch()])
    return Write(request, caller.has_record(topic, b"copy"), caller.leader(topic))


@plays()
async def update_tier_location(caller):
    request = backups.UpdateTierLocationRequest(state={"catalog": caller.name(), "sequence": 1})
    return Write(request, caller.ever(lambda image: image.tier_location == request.state))


@plays()
async def report_backup(caller):
    request = backups.ReportBackupRequest(location=f"/{caller.name()}", ended={"backup": "backup"})
    return Write(request, caller.ever(lambda image: request.location in image.backup_reports))


@plays()
async def unregister_backup_location(caller):
    location = f"/{caller.name()}"
    await caller.insist(backups.ReportBackupRequest(location=location, ended={"backup": "backup"}))
    request = backups.UnregisterBackupLocationRequest(location=location)
    return Write(request, caller.ever(lambda image: location not in image.backup_reports))


# ---- nodes


@plays()
async def retire_broker(caller):
    return Write(
        cluster.RetireBrokerRequest(node_id=OBSERVER), caller.ever(lambda image: image.nodes[OBSERVER].draining)
    )


@plays()
async def change_voters(caller):
    request = cluster.ChangeVotersRequest(node_id=OBSERVER, voter=True)
    return Write(request, caller.ever(lambda image: image.voter_change is not None))


# ---- groups


def _has_offset(caller, group_id, offset):
    async def has_effect():
        request = groups.FetchOffsetsRequest(group_id=group_id, settled=True)
        found = await caller.find(request, Reason.UNKNOWN_GROUP)
        return found is not None and [one.committed.offset for one in found.offsets] == [offset]

    return has_effect


def _offsets(caller, offset):
    return [{"topic_id": caller.shared.topic_id, "offset": offset}]


async def _group(caller):
    group_id = caller.name()
    await caller.insist(groups.CommitOffsetsRequest(group_id=group_id, offsets=_offsets(caller, 0)))
    return group_id


@plays(2)
async def commit_offsets(caller):
    group_id = await _group(caller) if caller.rng.random() < 0.5 else caller.name()
    request = groups.CommitOffsetsRequest(group_id=group_id, offsets=_offsets(caller, 1))
    return Write(request, _has_offset(caller, group_id, 1))


@plays()
async def reset_offsets(caller):
    group_id = await _group(caller)
    return Write(groups.ResetOffsetsRequest(group_id=group_id, offset=1), _has_offset(caller, group_id, 1))


@plays()
async def delete_offsets(caller):
    group_id = await _group(caller)

    async def has_effect():
        found = await caller.find(groups.FetchOffsetsRequest(group_id=group_id, settled=True), Reason.UNKNOWN_GROUP)
        return found is None or not found.offsets

    partitions = [{"topic_id": caller.shared.topic_id}]
    return Write(groups.DeleteOffsetsRequest(group_id=group_id, partitions=partitions), has_effect)


@plays(2)
async def delete_group(caller):
    group_id = await _group(caller)
    return Write(groups.DeleteGroupRequest(group_id=group_id), caller.ever(lambda image: group_id not in image.groups))


# ---- transactions


class _Transaction(NamedTuple):
    """The requests of a transaction that stages an offset."""

    stage: groups.StageOffsetsRequest
    commit: transactions.EndTransactionRequest


def _init(caller):
    return transactions.InitTransactionsRequest(
        transactional_id=caller.name(), instance_id="one", timeout={"seconds": 600}
    )


async def _transaction(caller):
    init, group_id = _init(caller), await _group(caller)
    began = await caller.insist(init)
    producer = {"producer_id": began.producer_id, "producer_epoch": began.producer_epoch}
    return _Transaction(
        groups.StageOffsetsRequest(group_id=group_id, offsets=_offsets(caller, 1), sequence=1, **producer),
        transactions.EndTransactionRequest(
            transactional_id=init.transactional_id, outcome="TRANSACTION_OUTCOME_COMMIT", **producer
        ),
    )


def _has_ended(caller, commit):
    async def has_effect():
        request = transactions.DescribeTransactionRequest(transactional_id=commit.transactional_id)
        return (await caller.insist(request)).transaction.state != transactions.TRANSACTION_STATE_OPEN

    return has_effect


@plays(2)
async def init_transactions(caller):
    request = _init(caller)

    async def has_effect():
        described = transactions.DescribeTransactionRequest(transactional_id=request.transactional_id)
        return await caller.find(described, Reason.UNKNOWN_TRANSACTIONAL_ID) is not None

    return Write(request, has_effect)


@plays(2)
async def stage_offsets(caller):
    stage, commit = await _transaction(caller)

    async def has_effect():
        commit.group_ids.append(stage.group_id)
        is_committed = await caller.find(commit, Reason.TRANSACTION_ABORTED) is not None
        return is_committed and await _has_offset(caller, stage.group_id, 1)()

    return Write(stage, has_effect)


@plays(4)
async def end_transaction(caller):
    stage, commit = await _transaction(caller)
    await caller.insist(stage)
    return Write(commit, _has_ended(caller, commit))


@plays()
async def abort_transaction(caller):
    stage, commit = await _transaction(caller)
    await caller.insist(stage)
    request = transactions.AbortTransactionRequest(transactional_id=commit.transactional_id)
    return Write(request, _has_ended(caller, commit))


@plays()
async def delete_transactional_id(caller):
    await caller.insist(init := _init(caller))

    async def has_effect():
        described = transactions.DescribeTransactionRequest(transactional_id=init.transactional_id)
        return await caller.find(described, Reason.UNKNOWN_TRANSACTIONAL_ID) is None

    return Write(transactions.DeleteTransactionalIdRequest(transactional_id=init.transactional_id), has_effect)


# ---- queues


async def _queue(caller, topic=None, **settings):
    name, settings = caller.name(), {"lease": HOUR, "start": "QUEUE_START_EARLIEST", **settings}
    await caller.insist(
        queues.CreateQueueRequest(queue=name, settings=settings, topics=[(topic or caller.shared).name])
    )
    return name


def _take(caller, name):
    return queues.TakeRequest(queue=name, topics=[caller.shared.name], worker="worker", wait={"seconds": 2})


async def _receipt(caller, name):
    while not (jobs := (await caller.insist(_take(caller, name))).jobs):
        pass
    return jobs[0].receipt


def _described(caller, name, condition):
    async def has_effect():
        return bool(condition(await caller.insist(queues.DescribeQueueRequest(queue=name))))

    return has_effect


def _has_no_job(caller, name):
    """Return a check: whether the queue has passed its only job."""
    return _described(caller, name, lambda queue: any(one.start_offset == 1 for one in queue.partitions))


@plays(2)
async def create_queue(caller):
    name = caller.name()
    return Write(queues.CreateQueueRequest(queue=name), caller.ever(lambda image: name in image.queues))


@plays(2)
async def alter_queue(caller):
    name = await _queue(caller)
    request = queues.AlterQueueRequest(queue=name, settings={"max_deliveries": 77})
    return Write(request, caller.ever(lambda image: image.queues[name].settings.max_deliveries == 77))


@plays(2)
async def pause_queue(caller):
    name = await _queue(caller)
    return Write(queues.PauseQueueRequest(queue=name), caller.ever(lambda image: image.queues[name].settings.paused))


@plays()
async def resume_queue(caller):
    name = await _queue(caller)
    await caller.insist(queues.PauseQueueRequest(queue=name))
    return Write(queues.ResumeQueueRequest(queue=name), _described(caller, name, lambda one: not one.summary.paused))


@plays()
async def delete_queue(caller):
    name = await _queue(caller)
    return Write(queues.DeleteQueueRequest(queue=name), caller.ever(lambda image: name not in image.queues))


@plays()
async def settle(caller):
    name = await _queue(caller)
    done = {"receipt": await _receipt(caller, name), "action": queues.SETTLEMENT_ACTION_DONE}
    return Write(queues.SettleRequest(queue=name, settlements=[done]), _has_no_job(caller, name))


@plays()
async def take(caller):
    """Its effect is its settlement: a lease may end by itself."""
    settlement, has_effect, _ = await settle(caller)
    request = _take(caller, settlement.queue)
    request.settlements.extend(settlement.settlements)
    return Write(request, has_effect)


@plays()
async def purge_queue(caller):
    name = await _queue(caller)
    request = queues.PurgeQueueRequest(queue=name, below=[{"topic": caller.shared.name, "offset": 1}])
    return Write(request, _has_no_job(caller, name))


@plays()
async def change_jobs(caller):
    name = await _queue(caller)
    request = queues.ChangeJobsRequest(queue=name, action="drop", jobs=[{"topic": caller.shared.name}])
    return Write(request, _described(caller, name, lambda queue: queue.summary.counts.purged))


@plays()
async def reset_queue(caller):
    name = await _queue(caller)
    return Write(queues.ResetQueueRequest(queue=name, latest={}), _has_no_job(caller, name))


@plays()
async def retry_jobs(caller):
    name = await _queue(caller, dead_letter_topic=(await caller.topic()).name)
    given_up = {"receipt": await _receipt(caller, name), "action": queues.SETTLEMENT_ACTION_GIVE_UP}
    await caller.insist(queues.SettleRequest(queue=name, settlements=[given_up]))
    while not await _has_no_job(caller, name)():  # noqa: ASYNC110  virtual time
        await asyncio.sleep(0.05)
    return Write(queues.RetryJobsRequest(queue=name), _described(caller, name, lambda queue: queue.summary.counts.open))


@plays()
async def restore_queue_state(caller):
    name = await _queue(caller)
    state = {"partitions": [{"topic": caller.shared.name, "cursor": 1}]}
    return Write(queues.RestoreQueueStateRequest(queue=name, state=state), _has_no_job(caller, name))


@plays()
async def copy_queue_state(caller):
    topic = await caller.topic(mirror=MIRROR)
    name, state = await _queue(caller, topic), {"partitions": [{"topic": topic.name, "source": b"there"}]}

    async def has_effect():
        return (await caller.insist(queues.ReadQueueStateRequest(queue=name))).state.partitions[0].source == b"there"

    return Write(queues.CopyQueueStateRequest(queue=name, state=state, tokens={topic.name: TOKEN}), has_effect)


# ---- schemas


def _schema(name):
    return {"text": f'{{"type": "fixed", "name": "{name.replace("-", "_")}", "size": 1}}'}


def _has_version(image, subject):
    return subject in image.schemas.subjects and bool(image.schemas.subjects[subject].live)


@plays(2)
async def register_schema(caller):
    subject = caller.name()
    request = schemas.RegisterSchemaRequest(subject=subject, schema=_schema(subject))
    return Write(request, caller.ever(lambda image: _has_version(image, subject)))


@plays()
async def set_compatibility(caller):
    subject = caller.name()
    request = schemas.SetCompatibilityRequest(subject=subject, compatibility=schemas.COMPATIBILITY_FULL)
    return Write(request, caller.ever(lambda image: subject in image.schemas.subjects))


@plays()
async def delete_schemas(caller):
    registration = (await register_schema(caller)).request
    await caller.insist(registration)
    request = schemas.DeleteSchemasRequest(subject=registration.subject)
    return Write(request, caller.ever(lambda image: not _has_version(image, registration.subject)))


@plays()
async def import_schemas(caller):
    """Takes two commands."""
    subjects = caller.name(), caller.name()
    request = schemas.ImportSchemasRequest(compatibility=dict.fromkeys(subjects, schemas.COMPATIBILITY_FULL))
    return Write(request, caller.ever(lambda image: any(subject in image.schemas.subjects for subject in subjects)))


@plays()
async def release_schemas(caller):
    return Write(schemas.ReleaseSchemasRequest(), caller.ever(lambda image: image.schemas.release_epoch))


# ---- users, ACLs and quotas


@plays(2)
async def alter_user(caller):
    name = caller.name()
    return Write(
        access.AlterUserRequest(name=name, administrator=True), caller.ever(lambda image: name in image.access.users)
    )


@plays()
async def delete_user(caller):
    name = (await caller.insist((await alter_user(caller)).request)).user.name
    return Write(access.DeleteUserRequest(name=name), caller.ever(lambda image: name not in image.access.users))


@plays()
async def create_token(caller):
    name = caller.name()
    return Write(access.CreateTokenRequest(user=name), caller.ever(lambda image: name in image.access.users))


@plays()
async def revoke_token(caller):
    made = await caller.insist(access.CreateTokenRequest(user=caller.name()))
    request = access.RevokeTokenRequest(user=made.user, token_id=made.created.token_id)
    return Write(request, caller.ever(lambda image: request.token_id not in image.access.token_users))


def _has_acl(image, name):
    return any(acl.resource_name == name for acl in image.access.acls)


@plays()
async def add_acls(caller):
    name = caller.name()
    acl = access.Acl(
        principal="User:u", operation="OPERATION_READ", resource_type="RESOURCE_TYPE_TOPIC", resource_name=name
    )
    return Write(access.AddAclsRequest(acls=[acl]), caller.ever(lambda image: _has_acl(image, name)))


@plays()
async def remove_acls(caller):
    added = (await add_acls(caller)).request
    await caller.insist(added)
    name = added.acls[0].resource_name
    request = access.RemoveAclsRequest(filters=[{"resource_name": name}])
    return Write(request, caller.ever(lambda image: not _has_acl(image, name)))


@plays()
async def alter_quotas(caller):
    name = caller.name()
    request = quotas.AlterQuotasRequest(changes=[{"entity": {"user": name}, "put": {"producer_byte_rate": 1e6}}])
    return Write(request, caller.ever(lambda image: QuotaEntity(user=name) in image.quotas))


@plays()
async def alter_prefix_quota(caller):
    prefix = f"{caller.name()}."
    request = quotas.AlterPrefixQuotaRequest(prefix=prefix, put={"groups": 1})
    return Write(request, caller.ever(lambda image: prefix in image.prefix_quotas))


@plays()
async def restore_metadata(caller):
    """Takes two commands."""
    names = caller.name(), caller.name()
    commands = [
        metadata_pb2.MetadataCommand(alter_users={"changes": [{"name": n, "administrator": True}]}) for n in names
    ]
    request = backups.RestoreMetadataRequest(entries=[command.SerializeToString() for command in commands])
    return Write(request, caller.ever(lambda image: any(name in image.access.users for name in names)))


# ---- mirrors


@plays()
async def copy_batches(caller):
    topic = await caller.topic(mirror=MIRROR)
    request = mirrors.CopyBatchesRequest(
        partitions=[{"topic_id": topic.topic_id, "token": TOKEN, "batches": [_stored_batch()]}]
    )
    return Write(request, caller.has_record(topic, b"copy"), caller.leader(topic))


@plays()
async def copy_offsets(caller):
    topic, group_id = await caller.topic(mirror=MIRROR), caller.name()
    request = mirrors.CopyOffsetsRequest(group_id=group_id, offsets=[{"topic_id": topic.topic_id, "token": TOKEN}])
    return Write(request, _has_offset(caller, group_id, 0))


@plays()
async def copy_access(caller):
    name = caller.name()
    return Write(copy_of_user(name), caller.ever(lambda image: name in image.access.users))


@plays()
async def update_mirror_state(caller):
    place = {"topic_id": (await caller.topic(mirror=MIRROR)).topic_id, "token": TOKEN}

    async def has_effect():
        return (await caller.insist(mirrors.UpdateMirrorStateRequest(partitions=[place]))).results[
            0
        ].state.skipped_below == 7

    return Write(mirrors.UpdateMirrorStateRequest(partitions=[{**place, "state": {"skipped_below": 7}}]), has_effect)
