"""Which codes each answer may have, as one table: what the handlers of Kafka's clients know. Pure.

A client that gets a code which its handler for this request does not expect gives up: Java's `poll()` throws an
exception, and most programs end. So the code that says best what has happened is not always the one to send. The rows
are what all of these handle as meant: Java's client, librdkafka, aiokafka, kafka-python, franz-go, sarama, KafkaJS.
"""

from typing import NamedTuple

from penstock.node.listeners.kafka.errors import Code
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason


class Answers(NamedTuple):
    """The codes of one API. Instead of any other code, the first one of a column is sent."""

    goes_on: tuple[Code, ...]
    """After these the client goes on by itself: it repeats the request, looks for another node, or joins again."""
    ends: tuple[Code, ...]
    """What it tells its program."""

    @property
    def codes(self) -> frozenset[Code]:
        """All of them."""
        return frozenset((*self.goes_on, *self.ends))


_C = Code
_OF_TRANSACTIONS = (_C.COORDINATOR_NOT_AVAILABLE, _C.NOT_COORDINATOR, _C.COORDINATOR_LOAD_IN_PROGRESS)
_ENDS_TRANSACTIONS = (
    _C.INVALID_TXN_STATE,
    _C.INVALID_PRODUCER_EPOCH,
    _C.INVALID_PRODUCER_ID_MAPPING,
    _C.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
)
ANSWERS: dict[str, Answers] = {
    "Produce": Answers(
        (
            _C.NOT_ENOUGH_REPLICAS,  # also while a transaction has no coordinator, as in Kafka
            _C.LEADER_NOT_AVAILABLE,
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.REQUEST_TIMED_OUT,
            _C.KAFKA_STORAGE_ERROR,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.UNKNOWN_TOPIC_ID,
            _C.OUT_OF_ORDER_SEQUENCE_NUMBER,
            _C.DUPLICATE_SEQUENCE_NUMBER,
        ),
        (
            _C.INVALID_RECORD,
            _C.CORRUPT_MESSAGE,
            _C.MESSAGE_TOO_LARGE,
            _C.INVALID_TIMESTAMP,
            _C.INVALID_TOPIC_EXCEPTION,
            _C.INVALID_REQUIRED_ACKS,
            _C.TRANSACTION_ABORTABLE,
            _C.TOPIC_AUTHORIZATION_FAILED,
            _C.CLUSTER_AUTHORIZATION_FAILED,
            _C.UNSUPPORTED_VERSION,
            *_ENDS_TRANSACTIONS,
        ),
    ),
    "Fetch": Answers(
        (
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.FENCED_LEADER_EPOCH,
            _C.UNKNOWN_LEADER_EPOCH,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.UNKNOWN_TOPIC_ID,
            _C.KAFKA_STORAGE_ERROR,
            _C.FETCH_SESSION_ID_NOT_FOUND,  # these two are for the whole answer
            _C.INVALID_FETCH_SESSION_EPOCH,
        ),
        (_C.UNKNOWN_SERVER_ERROR, _C.OFFSET_OUT_OF_RANGE, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "ListOffsets": Answers(
        (
            _C.LEADER_NOT_AVAILABLE,
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.FENCED_LEADER_EPOCH,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.KAFKA_STORAGE_ERROR,
        ),
        (_C.UNSUPPORTED_VERSION, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "OffsetForLeaderEpoch": Answers(
        (
            _C.LEADER_NOT_AVAILABLE,
            _C.NOT_LEADER_OR_FOLLOWER,
            _C.FENCED_LEADER_EPOCH,
            _C.UNKNOWN_LEADER_EPOCH,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.KAFKA_STORAGE_ERROR,
        ),
        (_C.UNKNOWN_SERVER_ERROR, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "Metadata": Answers(
        (_C.LEADER_NOT_AVAILABLE, _C.UNKNOWN_TOPIC_OR_PARTITION, _C.UNKNOWN_TOPIC_ID),
        (_C.INVALID_TOPIC_EXCEPTION, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "FindCoordinator": Answers(
        (_C.COORDINATOR_NOT_AVAILABLE,),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_GROUP_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ),
    ),
    "JoinGroup": Answers(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.NOT_COORDINATOR,
            _C.REBALANCE_IN_PROGRESS,
            _C.UNKNOWN_MEMBER_ID,
            _C.MEMBER_ID_REQUIRED,
        ),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_GROUP_ID,
            _C.INVALID_SESSION_TIMEOUT,
            _C.INCONSISTENT_GROUP_PROTOCOL,
            _C.GROUP_MAX_SIZE_REACHED,
            _C.FENCED_INSTANCE_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
        ),
    ),
    "SyncGroup": Answers(
        (_C.REBALANCE_IN_PROGRESS, _C.NOT_COORDINATOR, _C.ILLEGAL_GENERATION),
        (_C.UNKNOWN_MEMBER_ID, _C.FENCED_INSTANCE_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "Heartbeat": Answers(
        (_C.NONE, _C.NOT_COORDINATOR, _C.REBALANCE_IN_PROGRESS, _C.ILLEGAL_GENERATION),
        (_C.UNKNOWN_MEMBER_ID, _C.FENCED_INSTANCE_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "LeaveGroup": Answers(
        (_C.COORDINATOR_LOAD_IN_PROGRESS, _C.NOT_COORDINATOR),
        (_C.UNKNOWN_MEMBER_ID, _C.FENCED_INSTANCE_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "ConsumerGroupHeartbeat": Answers(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.NOT_COORDINATOR,
            _C.COORDINATOR_NOT_AVAILABLE,  # asks for a full request; KafkaJS does not have this API
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_MEMBER_EPOCH,
        ),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_REGULAR_EXPRESSION,
            _C.INCONSISTENT_GROUP_PROTOCOL,
            _C.UNSUPPORTED_ASSIGNOR,
            _C.GROUP_MAX_SIZE_REACHED,
            _C.FENCED_INSTANCE_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "OffsetCommit": Answers(
        (
            _C.COORDINATOR_LOAD_IN_PROGRESS,
            _C.COORDINATOR_NOT_AVAILABLE,
            _C.NOT_COORDINATOR,
            _C.UNKNOWN_TOPIC_OR_PARTITION,
            _C.UNKNOWN_TOPIC_ID,
        ),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_GROUP_ID,
            _C.ILLEGAL_GENERATION,
            _C.STALE_MEMBER_EPOCH,
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_INSTANCE_ID,
            _C.OFFSET_OUT_OF_RANGE,
            _C.OFFSET_METADATA_TOO_LARGE,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "OffsetFetch": Answers(
        (_C.COORDINATOR_LOAD_IN_PROGRESS, _C.NOT_COORDINATOR, _C.UNSTABLE_OFFSET_COMMIT, _C.UNKNOWN_TOPIC_ID),
        (
            _C.INVALID_GROUP_ID,
            _C.STALE_MEMBER_EPOCH,
            _C.UNKNOWN_MEMBER_ID,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "InitProducerId": Answers(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS),
        (
            _C.INVALID_REQUEST,
            _C.INVALID_TRANSACTION_TIMEOUT,
            _C.PRODUCER_FENCED,
            _C.TRANSACTION_ABORTABLE,
            _C.CLUSTER_AUTHORIZATION_FAILED,
            *_ENDS_TRANSACTIONS,
        ),
    ),
    "AddPartitionsToTxn": Answers(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS, _C.UNKNOWN_TOPIC_OR_PARTITION),
        (*_ENDS_TRANSACTIONS, _C.UNKNOWN_PRODUCER_ID, _C.OPERATION_NOT_ATTEMPTED, _C.TOPIC_AUTHORIZATION_FAILED),
    ),
    "AddOffsetsToTxn": Answers(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS),
        (*_ENDS_TRANSACTIONS, _C.UNKNOWN_PRODUCER_ID, _C.GROUP_AUTHORIZATION_FAILED),
    ),
    "TxnOffsetCommit": Answers(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS, _C.UNKNOWN_TOPIC_OR_PARTITION),
        (
            *_ENDS_TRANSACTIONS,
            _C.PRODUCER_FENCED,
            _C.TRANSACTION_ABORTABLE,
            _C.ILLEGAL_GENERATION,
            _C.UNKNOWN_MEMBER_ID,
            _C.FENCED_INSTANCE_ID,
            _C.OFFSET_OUT_OF_RANGE,
            _C.GROUP_AUTHORIZATION_FAILED,
            _C.TOPIC_AUTHORIZATION_FAILED,
        ),
    ),
    "EndTxn": Answers(
        (*_OF_TRANSACTIONS, _C.CONCURRENT_TRANSACTIONS),
        (*_ENDS_TRANSACTIONS, _C.UNKNOWN_PRODUCER_ID, _C.PRODUCER_FENCED, _C.TRANSACTION_ABORTABLE),
    ),
}
"""By the API's name. Of those that producers and consumers use: tools show any code."""

LIMITS = frozenset({Reason.GROUP_FULL})
"""What may pass, but programs should hear of."""


def expected(api: str, error: PenstockError, code: Code) -> Code:
    """Return `code`, which says what the error says, or what the API's clients take for the same."""
    answers = ANSWERS[api]
    may_end = error.reason.outcome is Outcome.DEFINITE or error.reason in LIMITS
    if code in answers.goes_on or (may_end and code in answers.ends):
        return code
    return answers.ends[0] if may_end else answers.goes_on[0]
