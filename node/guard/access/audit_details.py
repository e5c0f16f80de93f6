"""Says what a call has changed, for the `details` of its line in the audit log. Pure.

A table has a function for each type of request. Most changes are made by the controller, whichever API asked for them,
so those are described by the request to the controller. The others are described by the public request, at the node
that the client has called, so that it does not matter which node serves them.

A function gets no response if the outcome is unknown, and then says what was asked. It is not called after a refusal,
because a refused name may be a misplaced secret. It never copies credentials, records, schemas or free text.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from google.protobuf.message import Message

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import data_pb2 as twin
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Outcome, Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.v1 import access_service_pb2 as access
from penstock.v1 import cluster_service_pb2 as cluster
from penstock.v1 import group_service_pb2 as group
from penstock.v1 import queue_service_pb2 as queue
from penstock.v1 import schema_service_pb2 as schema
from penstock.v1 import topic_service_pb2 as topic
from penstock.v1 import transaction_service_pb2 as transaction

type Detail = dict[str, object]
"""One thing that was changed: the fields that name it, and those that say how."""
type Describe = Callable[[Any, Any, MetadataImage], Iterable[Detail]]
"""Takes a request, its response or None, and the metadata from before the call."""


def partition_detail(image: MetadataImage, topic_id: bytes, partition: int, **how: object) -> Detail:
    """Return the detail for a change of one partition."""
    info = image.topics.get(topic_id)
    return {"topic": topic_id.hex() if info is None else info.name, "partition": partition, **how}


def in_doubt(details: Iterable[Detail], error: PenstockError | None = None) -> list[Detail]:
    """Return the details of a change that has failed: none if it had no effect, else marked with the error's reason."""
    reason = Reason.OUTCOME_UNKNOWN if error is None else error.reason
    return [{**one, "outcome": reason.name} for one in details] if reason.outcome is Outcome.UNKNOWN else []


def _name(enum: Any, number: int) -> str | None:
    """Return an enum's value without the prefix that all its values have, or None for 0."""
    values = enum.DESCRIPTOR.values_by_number
    prefix = values[0].name.removesuffix("UNSPECIFIED")
    return str(values[number].name.removeprefix(prefix)) if number and number in values else None


def _fields(message: Message, *names: str) -> Detail:
    """Return those of these plain fields that are set."""
    return {field.name: value for field, value in message.ListFields() if field.name in names}


def _asked(*names: str) -> Describe:
    return lambda request, _response, _image: [{name: getattr(request, name) for name in names}]


# ---- users, ACLs, schemas


def _access(request: controller.AlterAccessRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    """Quotas are in the line's `settings`."""
    if response is not None and response.result.refusal:
        return
    yield from _users_and_acls(request.users, request.acls, image)
    for detail in _users_and_acls(request.copy.users, request.copy.acls, image):
        yield {**detail, "copied_from": request.copy.origin}


def _users_and_acls(users: metadata.AlterUsers, rules: metadata.AlterAcls, image: MetadataImage) -> Iterator[Detail]:
    seen = set[str]()
    for change in users.changes:
        is_new = change.name not in image.access.users and change.name not in seen
        yield {"user": change.name, **_user(change, is_new=is_new)}
        seen.add(change.name)
    for how, acls in (("added_acl", rules.add), ("removed_acl", rules.remove)):
        for acl in acls:
            names = {"principal": acl.principal, "host": acl.host, "operation": _name(access.Operation, acl.operation)}
            resource = {"resource_type": _name(access.ResourceType, acl.resource_type), "name": acl.resource_name}
            yield {how: {**names, **resource, "prefixed": acl.prefixed, "denies": acl.denies}}


def _user(change: metadata.UserChange, *, is_new: bool) -> Detail:
    if change.delete:
        return {"deleted": True}
    lists = {
        "set_passwords": [_name(access.ScramMechanism, one.mechanism) for one in change.put_scram],
        "removed_passwords": [_name(access.ScramMechanism, one) for one in change.removed_scram],
        "added_tokens": [{"token_id": one.token_id, "expires_ms": one.expires_ms or None} for one in change.put_tokens],
        "removed_tokens": list(change.removed_tokens),
    }
    return {
        **({"created": True} if is_new else {}),
        **_fields(change, "administrator"),
        **({"roles": list(change.roles.names)} if change.HasField("roles") else {}),
        **{name: values for name, values in lists.items() if values},
    }


def _schemas(request: controller.AlterSchemasRequest, response: Any, _: MetadataImage) -> Iterable[Detail]:
    result = metadata.MetadataResult() if response is None else response.result
    if request.HasField("register"):
        ids = {"version": result.schema_version, "schema_id": result.schema_id} if result.schema_id else {}
        detail: Detail = {"subject": request.register.subject, **ids}
    elif request.HasField("delete"):
        asked = request.delete
        detail = {"subject": asked.subject, "deleted_versions": list(asked.versions), "permanent": asked.permanent}
    else:
        detail = _schema_rules(request.configure)
    return [] if result.refusal else [detail]


def _schema_rules(rules: metadata.ConfigureSchemas) -> Detail:
    enums = {"compatibility": schema.Compatibility, "mode": metadata.SchemaMode}
    chosen = {name: _name(enums[name], getattr(rules, name)) for name in _fields(rules, *enums)}
    return {"subject": rules.subject or None, **chosen, **_fields(rules.mirror, "lock", "lock_again", "release")}


# ---- topics and partitions


def _created(wrapped: controller.CreateTopicRequest, response: Any, _: MetadataImage) -> Iterator[Detail]:
    detail: Detail = {"topic": wrapped.request.name, "created": True}
    if response is not None:
        made = response.response.topic
        detail |= {"partitions": len(made.partitions), "replication_factor": made.replication_factor}
    yield detail


def _deleted(wrapped: controller.DeleteTopicRequest, _: Any, image: MetadataImage) -> Iterator[Detail]:
    request = wrapped.request
    info = image.topics.get(request.topic_id)
    yield {"topic": request.name or (request.topic_id.hex() if info is None else info.name), "deleted": True}


def _accepted(asked: Iterable[Any], response: Any) -> Iterable[Any]:
    """Return the items of a request to the controller that it has not refused."""
    if response is None:
        return asked
    return (one for one, result in zip(asked, response.changes, strict=False) if not result.refusal)


def _reassigned(request: controller.ReassignPartitionsRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    for one in _accepted(request.targets, response):
        how: Detail = {"replicas": list(one.replicas)} if one.replicas else {"cancelled": True}
        yield partition_detail(image, one.topic_id, one.partition, **how)


def _elected(request: controller.ElectPreferredLeadersRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    for one in _accepted(request.partitions, response):
        if (info := image.partition(one.topic_id, one.partition)) is not None:
            yield partition_detail(image, one.topic_id, one.partition, leader=info.replicas[0])


def _trimmed(request: topic.TrimPartitionsRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    for index, one in enumerate(request.partitions):
        position = _fields(one, "before_offset", "before_timestamp_ms", "everything")
        detail = partition_detail(image, one.topic_id, one.partition, **position)
        if response is None:
            yield detail
        elif (result := response.results[index]).HasField("error"):
            yield from in_doubt([detail], from_status(result.error))
        else:
            yield {**detail, "start_offset": result.log_start_offset}


def _given_up(request: cluster.GiveUpRecordsRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    detail = partition_detail(image, request.topic_id, request.partition, force=request.force)
    if response is not None:
        detail["given_up"] = [[one.start_offset, one.end_offset - 1] for one in response.ranges]
    yield detail


def settings_of(request: Message, response: Any, image: MetadataImage) -> list[Detail]:
    """Return the entries of `settings` that follow from a request and its response, which is None after an error."""
    if not isinstance(request, cluster.GiveUpRecordsRequest):
        return []
    (detail,) = _given_up(request, None if request.validate_only else response, image)
    partition = f"{request.partition} of {detail['topic']!r}"
    names = ("force", "given_up") if detail.get("given_up") else ("force",)
    return [{"name": name, "partition": partition, "new": detail[name]} for name in names]


def _restored_batches(request: twin.RestoreBatchesRequest, _: Any, image: MetadataImage) -> Iterator[Detail]:
    if batches := request.batches:
        offsets = [batches[0].base_offset, batches[-1].last_offset]
        yield partition_detail(image, request.topic_id, request.partition, restored=offsets)


# ---- nodes


def _reserved(request: controller.ReserveRestartRequest, response: Any, _: MetadataImage) -> Iterator[Detail]:
    if response is None or not response.objections:
        yield {"node_ids": list(request.node_ids), "reserved": True, **_fields(request, "renew", "allow_under_min_isr")}


def _released(request: controller.ReleaseRestartRequest, response: Any, _: MetadataImage) -> Iterator[Detail]:
    if response is None or response.released:
        yield {"node_ids": list(request.node_ids), "reserved": False}


# ---- groups and queues


def _reset_offsets(request: group.ResetOffsetsRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    if response is None:
        yield {"group": request.group_id}
        return
    for one in (one for one in response.resets if not one.already_moved):
        offsets = {"offset": one.offset, **_fields(one, "previous_offset")}
        detail = {"group": request.group_id, **partition_detail(image, one.topic_id, one.partition, **offsets)}
        yield from in_doubt([detail], from_status(one.error)) if one.HasField("error") else [detail]


def _deleted_offsets(request: group.DeleteOffsetsRequest, response: Any, image: MetadataImage) -> Iterator[Detail]:
    if response is None:
        yield {"group": request.group_id}
        return
    for one in response.offsets:
        fields = {"group": request.group_id, "previous_offset": one.committed.offset, "deleted": True}
        yield partition_detail(image, one.topic_id, one.partition, **fields)


def _places(name: str, offsets: Iterable[queue.QueueOffset], key: str) -> list[Detail]:
    return [{"queue": name, "topic": one.topic, "partition": one.partition, key: one.offset} for one in offsets]


def _purged(request: queue.PurgeQueueRequest, response: Any, _: MetadataImage) -> Iterator[Detail]:
    yield {"queue": request.queue, **({} if response is None else {"purged": response.purged})}
    yield from _places(request.queue, (request if response is None else response).below, "purged_below")


def _reset_queue(request: queue.ResetQueueRequest, response: Any, _: MetadataImage) -> Iterable[Detail]:
    if request.forget:
        return [{"queue": request.queue, "forgotten_topics": list(request.topics) or "all"}]
    offsets = (request if response is None else response).offsets
    return _places(request.queue, offsets, "offset") or [{"queue": request.queue}]


def _changed_jobs(request: queue.ChangeJobsRequest, response: Any, _: MetadataImage) -> Iterator[Detail]:
    jobs = request.jobs
    changed = jobs if response is None else [job for job, done in zip(jobs, response.changed, strict=False) if done]
    for place in _places(request.queue, changed, "offset"):
        yield {**place, "action": request.action}


def _retried(request: queue.RetryJobsRequest, response: Any, _: MetadataImage) -> Iterator[Detail]:
    yield {"queue": request.queue, **({} if response is None else {"retried": response.retried})}


def _restored_queue(request: queue.RestoreQueueStateRequest, _response: Any, _: MetadataImage) -> Iterator[Detail]:
    for one in request.state.partitions:
        yield {"queue": request.queue, "topic": one.topic, "partition": one.partition, "offset": one.cursor}


DESCRIPTIONS: dict[type[Message], Describe] = {
    controller.AlterAccessRequest: _access,
    controller.AlterSchemasRequest: _schemas,
    controller.CreateTopicRequest: _created,
    controller.AlterTopicRequest: lambda wrapped, *_: [{"topic": wrapped.request.name}],
    controller.AddPartitionsRequest: lambda wrapped, *_: [
        {"topic": wrapped.request.name, "partitions": wrapped.request.partitions}
    ],
    controller.DeleteTopicRequest: _deleted,
    controller.ReassignPartitionsRequest: _reassigned,
    controller.ElectPreferredLeadersRequest: _elected,
    controller.ReserveRestartRequest: _reserved,
    controller.ReleaseRestartRequest: _released,
    controller.ChangeBackupReportsRequest: lambda wrapped, *_: [{"unregistered": wrapped.change.unregister}],
    cluster.RetireBrokerRequest: _asked("node_id", "unregister"),
    cluster.ChangeVotersRequest: _asked("node_id", "voter"),
    cluster.UndrainBrokerRequest: _asked("node_id"),
    cluster.CompactStoreRequest: lambda _, response, __: [] if response is None else [{"node_id": response.node_id}],
    cluster.GiveUpRecordsRequest: _given_up,
    topic.TrimPartitionsRequest: _trimmed,
    twin.RestoreBatchesRequest: _restored_batches,
    group.ResetOffsetsRequest: _reset_offsets,
    group.DeleteOffsetsRequest: _deleted_offsets,
    group.DeleteGroupRequest: lambda request, *_: [{"group": request.group_id, "deleted": True}],
    transaction.AbortTransactionRequest: _asked("transactional_id"),
    transaction.DeleteTransactionalIdRequest: _asked("transactional_id"),
    queue.CreateQueueRequest: lambda request, *_: [
        {"queue": request.queue, "created": True, "topics": list(request.topics)}
    ],
    queue.AlterQueueRequest: _asked("queue"),
    queue.PauseQueueRequest: _asked("queue"),
    queue.ResumeQueueRequest: _asked("queue"),
    queue.DeleteQueueRequest: lambda request, *_: [{"queue": request.queue, "deleted": True, "force": request.force}],
    queue.PurgeQueueRequest: _purged,
    queue.ResetQueueRequest: _reset_queue,
    queue.RetryJobsRequest: _retried,
    queue.ChangeJobsRequest: _changed_jobs,
    queue.RestoreQueueStateRequest: _restored_queue,
}
"""The description of each request that changes something. Other requests add nothing to the line."""
