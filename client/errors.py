"""The errors that the client raises: PenstockError, with subclasses for the reasons that programs distinguish.

Pure. `network/failures` turns a failed gRPC call into one of them.
"""

from collections.abc import Mapping

from google.rpc import status_pb2

from penstock.client.records import Record
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Outcome, Reason


class OutcomeUnknownError(PenstockError):
    """The write may or may not have happened, and the client cannot find out."""


class NotLeaderError(PenstockError):
    """The node is not the leader or coordinator, or the request named an outdated leader epoch."""


class UnavailableError(PenstockError):
    """No broker could serve the call in time. It had no effect and may succeed later."""


class RequestTimeoutError(UnavailableError, TimeoutError):
    """The call was not made or not answered within its timeout. It had no effect."""


class RefusedError(RequestTimeoutError):
    """No broker accepts connections. The client has never reached the cluster."""


class TlsError(RefusedError):
    """TLS does not work between this client and a broker. The message says why. Waiting does not help."""


class UnauthenticatedError(PenstockError):
    """The cluster does not know who this client is: its certificate, token or password is missing or not valid."""


class AccessDeniedError(PenstockError):
    """The user may not do this. `metadata` has `user`, `operation`, `resource_type` and `resource`."""


class BufferFullError(PenstockError):
    """The producer's memory is full. Call `wait_for_room`, then send again."""


class ClientClosedError(PenstockError):
    """The client is not open, or was closed before the call finished. The call had no effect."""


class InvalidRequestError(PenstockError, ValueError):
    """A value is missing, invalid or out of range."""


class WrongTypeError(InvalidRequestError, TypeError):
    """A value has the wrong type. Programs catch it as TypeError."""


class UnknownTopicError(PenstockError):
    """No topic has this name or id, or it was deleted."""


class UnknownPartitionError(PenstockError):
    """The topic has no partition with this number."""


class TopicExistsError(PenstockError):
    """A topic with this name exists already."""


class UnknownGroupError(PenstockError):
    """No consumer group has this id."""


class GroupNotEmptyError(PenstockError):
    """The group has members. Stop them first."""


class UnknownQueueError(PenstockError):
    """No queue has this name."""


class QueueExistsError(PenstockError):
    """A queue with this name exists already."""


class QueueInUseError(PenstockError):
    """The queue has workers, leases or dead letters that are not written yet. Stop the workers first."""


class MirrorFencedError(PenstockError):
    """Only the topic's current mirror may do this. The caller is not that mirror, or the topic was promoted."""


class QueueLimitError(PenstockError):
    """The cluster cannot have more queues, or the queue no more topics or partitions. The message names the limit."""


class RecordTooLargeError(PenstockError):
    """A record is larger than the topic's limit."""


class UnknownSchemaError(PenstockError):
    """No schema has this id, or the subject has no such schema. `reason` says which."""


class InvalidSchemaError(InvalidRequestError):
    """The text is not a valid schema of its type. The message says where the error is."""


class IncompatibleSchemaError(PenstockError):
    """The subject's compatibility forbids this version. The message names the field, the rule and the older version."""


class UndecodableRecordError(PenstockError):
    """A record does not fit the consumer's schema. `record` has its bytes. The next poll goes on after it."""

    record: Record | None = None


class UnknownUserError(PenstockError):
    """No user has this name."""


class AccessLimitError(PenstockError):
    """The cluster, or the user, cannot have more users, tokens or ACLs. The message names the limit."""


class ExpectedOffsetMismatchError(PenstockError):
    """The log does not end at the expected offset. Nothing was appended."""


class KeyChangedError(PenstockError):
    """The key's latest record is not the expected one. Nothing was appended. Read the key again, and decide anew."""

    @property
    def offset(self) -> int | None:
        """The offset of the key's latest record, or None if the key is absent."""
        return int(self.metadata["offset"]) if "offset" in self.metadata else None


class KeyInOtherPartitionError(PenstockError):
    """The key has records in several partitions, or in another than the one to append to. Name the one that counts."""

    @property
    def partitions(self) -> tuple[int, ...]:
        """The partitions that have records of the key, and after an append also the one that it was for."""
        return tuple(int(number) for number in self.metadata.get("partitions", "").split(",") if number)


class NoKeyIndexError(PenstockError):
    """The topic does not have the setting `key_index`, which reads and appends by key need."""


class ProducerFencedError(PenstockError):
    """A newer epoch of this producer exists. This producer cannot send any more.

    With a `transactional_id`: another instance of the program has taken over. Stop this one.
    """


class TransactionAbortedError(PenstockError):
    """The transaction was aborted: nobody will see anything of it. Begin again, with the next transaction.

    The consumers that took part are back at their committed offsets, so the same records come again. The message says
    why it was aborted.
    """


class CommitFailedError(PenstockError):
    """The member has lost the partition, and nothing was committed for it. `reason` says why it was lost.

    Another member may already read the partition from the last committed offset. Go on polling, and do not repeat the
    commit.
    """


class LeaseLostError(CommitFailedError):
    """The lease of a job had ended before it was settled or extended. Another worker may get the job, or have it."""

    jobs: tuple[tuple[str, int, int], ...] = ()
    """The topic, partition and offset of each such job, as in `job[:3]`. After a commit, at most the first 10,000."""


class InstanceFencedError(PenstockError):
    """Another process has joined with the same instance_id. This consumer cannot read any more."""


class OffsetOutOfRangeError(PenstockError):
    """The offset is below the log start, above the log end, or before removed tombstones. `reason` says which."""


class LogDivergedError(PenstockError):
    """The log no longer contains the records that were read. They differ from `metadata["end_offset"]` on."""


class LogDamagedError(PenstockError):
    """A server sent damaged data: a wrong CRC, a gap in the offsets, or a falling leader epoch.

    With the reason RECORDS_LOST, the records from `metadata["start_offset"]` to below `metadata["end_offset"]` cannot
    be read, because no replica has some or all of them. `penstock topic give-up` brings the others back. A call by key
    also raises it for a stored batch that is malformed or too large.
    """


_CLASSES: dict[Reason, type[PenstockError]] = {
    Reason.OUTCOME_UNKNOWN: OutcomeUnknownError,
    Reason.INTERNAL: OutcomeUnknownError,
    Reason.UNAUTHENTICATED: UnauthenticatedError,
    Reason.ACCESS_DENIED: AccessDeniedError,
    Reason.NOT_LEADER: NotLeaderError,
    Reason.STALE_LEADER_EPOCH: NotLeaderError,
    Reason.NOT_COORDINATOR: NotLeaderError,
    Reason.COORDINATOR_LOADING: UnavailableError,
    Reason.GROUP_FULL: UnavailableError,
    Reason.INSTANCE_FENCED: InstanceFencedError,
    Reason.INVALID_GROUP_ID: InvalidRequestError,
    Reason.INVALID_SUBSCRIPTION: InvalidRequestError,
    Reason.LEADER_NOT_AVAILABLE: UnavailableError,
    Reason.NOT_SERVING: UnavailableError,
    Reason.NO_CONTROLLER: UnavailableError,
    Reason.NOT_ENOUGH_REPLICAS: UnavailableError,
    Reason.METADATA_BEHIND: UnavailableError,
    Reason.STORE_FULL: UnavailableError,
    Reason.OVERLOADED: UnavailableError,
    Reason.THROTTLED: UnavailableError,
    Reason.INVALID_ARGUMENT: InvalidRequestError,
    Reason.INVALID_TOPIC_NAME: InvalidRequestError,
    Reason.INVALID_CONFIG: InvalidRequestError,
    Reason.INVALID_REPLICATION_FACTOR: InvalidRequestError,
    Reason.INVALID_TIMESTAMP: InvalidRequestError,
    Reason.KEY_REQUIRED: InvalidRequestError,
    Reason.REQUEST_TOO_LARGE: InvalidRequestError,
    Reason.UNKNOWN_TOPIC: UnknownTopicError,
    Reason.UNKNOWN_PARTITION: UnknownPartitionError,
    Reason.TOPIC_EXISTS: TopicExistsError,
    Reason.UNKNOWN_GROUP: UnknownGroupError,
    Reason.GROUP_NOT_EMPTY: GroupNotEmptyError,
    Reason.INVALID_QUEUE_NAME: InvalidRequestError,
    Reason.UNKNOWN_QUEUE: UnknownQueueError,
    Reason.QUEUE_EXISTS: QueueExistsError,
    Reason.QUEUE_IN_USE: QueueInUseError,
    Reason.QUEUE_LIMIT: QueueLimitError,
    Reason.MIRROR_FENCED: MirrorFencedError,
    Reason.RECORD_TOO_LARGE: RecordTooLargeError,
    Reason.UNKNOWN_SUBJECT: UnknownSchemaError,
    Reason.UNKNOWN_SCHEMA: UnknownSchemaError,
    Reason.INVALID_SCHEMA: InvalidSchemaError,
    Reason.INCOMPATIBLE_SCHEMA: IncompatibleSchemaError,
    Reason.UNKNOWN_USER: UnknownUserError,
    Reason.ACCESS_LIMIT: AccessLimitError,
    Reason.EXPECTED_OFFSET_MISMATCH: ExpectedOffsetMismatchError,
    Reason.KEY_CHANGED: KeyChangedError,
    Reason.KEY_IN_OTHER_PARTITION: KeyInOtherPartitionError,
    Reason.NO_KEY_INDEX: NoKeyIndexError,
    Reason.KEY_NOT_READY: UnavailableError,
    Reason.PRODUCER_FENCED: ProducerFencedError,
    Reason.INVALID_TRANSACTIONAL_ID: InvalidRequestError,
    Reason.TRANSACTION_ABORTED: TransactionAbortedError,
    Reason.TRANSACTION_ENDING: UnavailableError,
    Reason.OFFSET_BELOW_START: OffsetOutOfRangeError,
    Reason.OFFSET_ABOVE_END: OffsetOutOfRangeError,
    Reason.TOMBSTONES_REMOVED: OffsetOutOfRangeError,
    Reason.DIVERGED: LogDivergedError,
    Reason.RECORDS_LOST: LogDamagedError,
}


def make_error(reason: Reason, message: str, metadata: Mapping[str, str] | None = None) -> PenstockError:
    """Make an error of the class for this reason."""
    return _CLASSES.get(reason, PenstockError)(reason, message, metadata)


def error_of(status: status_pb2.Status) -> PenstockError:
    """Make the error from a status inside a stream's message."""
    plain = from_status(status)
    return make_error(plain.reason, plain.message, plain.metadata)


def access_denied(user: str, operation: str, name: str, resource_type: str = "TOPIC") -> AccessDeniedError:
    """Make the error for a denied operation, as nodes do. `operation` is a name like "WRITE"."""
    metadata = {"user": user, "operation": operation, "resource_type": resource_type, "resource": name}
    text = f"user {user!r} may not {operation} {resource_type.lower().replace('_', ' ')} {name!r}"
    return AccessDeniedError(Reason.ACCESS_DENIED, text, metadata)


def naming(operation: str, error: PenstockError) -> PenstockError:
    """Rewrite a denial of DESCRIBE as one of `operation`, which implies DESCRIBE, so that one new ACL is enough."""
    denial = error.metadata
    if not isinstance(error, AccessDeniedError) or denial.get("operation") != "DESCRIBE":
        return error
    return access_denied(denial["user"], operation, denial["resource"], denial["resource_type"])


def with_name(error: PenstockError, topic_id: bytes, topic: str) -> PenstockError:
    """Put the topic's name into an error that has only its id. Nodes hide names from users who may not see them."""
    denial = error.metadata
    if not isinstance(error, AccessDeniedError) or denial.get("resource") != topic_id.hex():
        return error
    return access_denied(denial["user"], denial["operation"], topic)


def denied_topic(error: PenstockError | None) -> str | None:
    """Return the topic to which access was denied, or None if the error has another cause."""
    if not isinstance(error, AccessDeniedError) or error.metadata.get("resource_type") != "TOPIC":
        return None
    return error.metadata.get("resource")


def is_unknown(error: PenstockError) -> bool:
    """Return whether the call may have had an effect."""
    return error.outcome is Outcome.UNKNOWN


def is_retriable(error: PenstockError) -> bool:
    """Return whether the call had no effect and may succeed later or at another broker."""
    return error.outcome is Outcome.RETRIABLE
