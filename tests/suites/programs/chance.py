"""Names errors, and knows the troubles that Kafka gives in one run and not in another. Pure.

Whether a call meets a moving leader or a rebalance is chance. So one run on Kafka cannot show all that it may give, and
these troubles count on neither system. Each row is limited to the stages that explain it.
"""

import re
from collections.abc import Collection
from fnmatch import fnmatchcase
from typing import NamedTuple

from penstock.node.kafka.errors import ErrorCode
from tests.suites.programs.catalogue import HELD, Program
from tests.suites.programs.history import Event, Stage

CONNECTION = "connection"
"""The name of all errors that say that a node cannot be reached."""
LOST = "lost"
_OF_CONNECTION = re.compile(
    r"(dial|read|write|set) tcp|\bEOF$|broken pipe|broker not connected"
    r"|broker struct chosen to issue this request has died"
    r"|^_TRANSPORT|^_DESTROY_BROKER|ConnectionError|ConnectionClosedError|DisconnectException|NodeNotReady|BrokerNotFound"
)
AFTER_THE_KILL = (Stage.KILL, Stage.RESTART, Stage.LEAVE, Stage.END)
"""Leaders may move in all of these, since a node that returns gets its partitions back."""
_MEMBERS_CHANGE = (Stage.JOIN, Stage.LEAVE)
_IN_A_GROUP = ("*commit-*", "*.own-assignor", "*copy")


class Chance(NamedTuple):
    """Troubles that Kafka may give some programs in some stages."""

    programs: Collection[str]
    """Patterns of `client.program`, as in a shell."""
    troubles: Collection[str]
    """Names of errors, or LOST."""
    stages: Collection[Stage]


CHANCES = (
    # A leader or a coordinator is gone, or its successor is not ready.
    Chance(["*"], [CONNECTION, "NETWORK_EXCEPTION", "LEADER_NOT_AVAILABLE", "NOT_LEADER_OR_FOLLOWER"], AFTER_THE_KILL),
    Chance(["*"], ["NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS"], AFTER_THE_KILL),
    Chance(["librdkafka.*"], ["_WAIT_COORD"], AFTER_THE_KILL),
    # kafka-python follows the hint to a leader that has just come back, before it knows that node's address.
    Chance(["kafka-python.*"], ["UnknownBrokerIdError"], (Stage.RESTART, Stage.LEAVE, Stage.END)),
    # librdkafka's search may wait for the dead leader.
    Chance(["librdkafka.search"], ["_TIMED_OUT"], [Stage.KILL]),
    # A leader cannot ask the coordinator about a transaction, or that cannot end the last one. sarama soon gives up.
    Chance(["sarama.transactions", "sarama.copy"], ["NOT_ENOUGH_REPLICAS", "CONCURRENT_TRANSACTIONS"], AFTER_THE_KILL),
    # franz-go gives up its partitions if a heartbeat fails. The error that it reports with that is judged by itself.
    Chance(["franz-go.*"], [LOST], [Stage.KILL]),
    # A commit meets a rebalance. Some clients also join again when their coordinator moves.
    Chance(_IN_A_GROUP, ["REBALANCE_IN_PROGRESS"], (Stage.JOIN, *AFTER_THE_KILL)),
    Chance(["aiokafka.commit-*"], ["CommitFailedError", "IllegalStateError"], (Stage.JOIN, *AFTER_THE_KILL)),
    Chance(["*.kip848-commit-*"], ["STALE_MEMBER_EPOCH"], _MEMBERS_CHANGE),
    Chance(["java.kip848-commit-*"], ["CommitFailedException"], _MEMBERS_CHANGE),
    # kafka-python refuses a commit while five requests wait on its connection, as they do behind a fetch.
    Chance(["kafka-python.commit-async"], [CONNECTION], tuple(Stage)),
)


def error_name(event: Event) -> str:
    """Return the name of an error's code, or else the client's own words without ports and other numbers."""
    if event.code:
        return next((code.name for code in ErrorCode if code == event.code), str(event.code))
    return CONNECTION if _OF_CONNECTION.search(event.error) else re.sub(r"\d+", "N", " ".join(event.error.split()))


def is_chance(program: Program, event: Event) -> bool:
    """Whether Kafka may give this error or loss too, in a run with other timing."""
    if program.name == HELD:  # it acts only while nothing moves
        return False
    trouble = LOST if event.kind == LOST else error_name(event)
    return any(
        trouble in row.troubles and event.stage in row.stages and fnmatchcase(str(program), pattern)
        for row in CHANCES
        for pattern in row.programs
    )
