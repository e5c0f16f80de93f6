"""Every deliberate difference from Kafka that a client can meet, with its reason and what the client must do."""

from dataclasses import dataclass

from penstock.node.listeners.kafka.errors import ErrorCode


@dataclass(frozen=True, slots=True)
class Difference:
    """One way in which Kafka's port differs from a broker of Kafka."""

    name: str
    errors: tuple[ErrorCode, ...] = ()
    """The codes that a client may get because of it."""


DIFFERENCES = (
    Difference("server-side-assignment"),
    Difference("late-join", (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,)),
    Difference("late-commit", (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,)),
    Difference("commit-of-former-partition"),
    Difference("static-member-waits", (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,)),
    Difference("newest-segment-compacted"),
    Difference("min-insync-for-acks-1", (ErrorCode.NOT_ENOUGH_REPLICAS,)),
    Difference("idle-transaction-connection"),
)
