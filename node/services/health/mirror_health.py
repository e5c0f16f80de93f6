"""Tracks the status and lag of all mirrored topics, for health and metrics, and describes their problems.

A mirrored topic is one that a mirror process copies from another cluster. Only one node has this data: the coordinator
of the mirrors' states. No IO and no clock. The topics are checked in rounds, some at each tick.
"""

from collections.abc import Callable, Iterator, Sequence

from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.guard.access.service_logins import MAY_REFUSE_MIRROR, REFUSES_MIRROR
from penstock.node.services.health.rounds import RoundRunner
from penstock.protocol.printable import printable
from penstock.protocol.wording import some
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import mirrored_topics
from penstock.v1 import mirror_service_pb2 as pb

ROUND_MS = 2_000
"""The minimum time from the start of one round to the next."""
PATIENCE_MS = {
    pb.MIRROR_STATUS_STOPPED: 0,
    pb.MIRROR_STATUS_NOT_RUNNING: 20_000,
    pb.MIRROR_STATUS_INCOMPLETE: 10_000,
    pb.MIRROR_STATUS_PROMOTING: 60_000,
}
"""How long a status must last before it is reported. A new partition has no report at first, reports fail while their
coordinator moves, and a promotion waits until the source is quiet."""
NAMED_TOPICS = 3
TOPIC_ITEMS = 5
"""The work that a topic costs besides its partitions, in the units of LoopWorkBudget."""

type Describe = Callable[[TopicInfo], pb.MirroredTopic]


class MirrorHealthMonitor:
    """The monitor of the cluster's mirrors. `topics` and `conditions` have what the last complete round has found.

    `describer` returns None while another node is responsible.
    """

    def __init__(self, image: Callable[[], MetadataImage], describer: Callable[[], Describe | None]) -> None:
        self._image = image
        self._describer = describer
        self._since_ms: dict[tuple[bytes, int], int] = {}
        """When each status began, by topic id and status."""
        self._rounds = RoundRunner(self._look, ROUND_MS)
        self.tick = self._rounds.tick
        self.topics: Sequence[pb.MirroredTopic] = ()
        """The mirrored topics, sorted by name. It is replaced, never changed, so a thread may read it."""
        self.conditions: Sequence[HealthCondition] = ()

    def _look(self) -> Iterator[int]:
        """Check all mirrored topics once. Yields the cost of each topic, so that RoundRunner can pause."""
        mirrored, now_ms = [], self._rounds.now_ms
        if (describe := self._describer()) is not None:
            for topic in mirrored_topics(self._image()):
                mirrored.append(describe(topic))
                yield TOPIC_ITEMS + len(topic.partitions)
        keys = [(one.topic_id, one.status) for one in mirrored]
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in keys}
        self.topics, self.conditions = mirrored, list(self._conditions(mirrored, now_ms))

    def _conditions(self, topics: Sequence[pb.MirroredTopic], now_ms: int) -> Iterator[HealthCondition]:
        """Make one condition for each status, since one process mirrors many topics."""
        for status, patience_ms in PATIENCE_MS.items():
            with_status = (one for one in topics if one.status == status)
            if lasting := [one for one in with_status if now_ms - self._since_ms[one.topic_id, status] >= patience_ms]:
                yield _condition(status, lasting)._replace(unreported_ms=patience_ms)


def _condition(status: int, topics: Sequence[pb.MirroredTopic]) -> HealthCondition:
    named = some([repr(one.name) for one in topics], NAMED_TOPICS)
    if status == pb.MIRROR_STATUS_NOT_RUNNING:
        causes = (one.problem for one in topics if one.problem.startswith((REFUSES_MIRROR, MAY_REFUSE_MIRROR)))
        cause = printable(next(causes, ""))
        return HealthCondition("MIRROR_NOT_RUNNING", f"no running mirror reports on {named}{cause and f'; {cause}'}")
    if status == pb.MIRROR_STATUS_PROMOTING:
        return HealthCondition("PROMOTION_UNFINISHED", f"the promotion of {named} has begun, and is not complete")
    if status == pb.MIRROR_STATUS_INCOMPLETE:
        why = printable(topics[0].problem)
        return HealthCondition("MIRROR_INCOMPLETE", f"the mirror of {named} lacks what its source has: {why}")
    count, first = sum(one.stopped_partitions for one in topics), topics[0]
    text = f"the mirror has stopped {count} partition{'s' * (count != 1)} of {named}"
    if first.problem:
        text += f"{f'; in {first.name!r}' if len(topics) > 1 else ''}: {printable(first.problem)}"
    return HealthCondition("MIRROR_STOPPED", text)
