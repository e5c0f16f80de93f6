"""Finds the offsets at which a backup ends: a restore point if one can be had, or else ends that skip no work.

At a restore point, each transaction is whole or absent. The caller has read the positions of groups and queues before.
Rules are numbered as in docs/internals/replication-rules/backups.md.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from penstock.backup.calls.leaders import BackupLeaders, all_of, logs_of
from penstock.backup.formats.log_end import LogEnd, LogId
from penstock.client.admin.descriptions import TopicDescription
from penstock.protocol.errors import PenstockError
from penstock.v1 import restore_point_service_pb2 as pb

OFFSETS_TOPIC, TRANSACTIONS_TOPIC = "__offsets", "__transactions"
WAITS_MS = (0, 100, 500, 1_500, 3_000, 5_000)
"""The time before each attempt. Together they outlast an election, and they let commits through in between."""
LOOK_MS = 200
SHORT_TRANSACTION_MS = 2_000
"""Without a pause, the coordinators are asked about the transactions that have not ended after this time."""


class NoRestorePointError(Exception):
    """This attempt gives no restore point. The text says why."""


class BackupEnds(NamedTuple):
    """The topics of a backup, and where their logs end."""

    topics: Sequence[TopicDescription]
    ends: Mapping[LogId, LogEnd]
    offsets: Sequence[pb.TransactionalGroupOffset] = ()
    """The offsets that replace those which the caller has read."""
    inexact: str = ""
    """The reason why this is no restore point."""
    held_up: Sequence[LogId] = ()
    """The logs that may lack outputs for the positions which the caller has read."""
    unread: Mapping[LogId, PenstockError] = {}
    """The logs whose leaders have not answered. They have no end."""


class RestorePointFinder:
    """The search for one backup's ends. `choose` selects the topics to save."""

    def __init__(
        self, leaders: BackupLeaders, choose: Callable[[Sequence[TopicDescription]], Sequence[TopicDescription]]
    ) -> None:
        self._leaders = leaders
        self._clock = leaders.session.clock
        self._choose = choose
        self._unread: dict[LogId, PenstockError] = {}

    async def find(self) -> BackupEnds:
        """Return the best ends that can be had."""
        reason = "commits were not paused"
        for wait_ms in WAITS_MS:
            await self._clock.sleep_ms(wait_ms * self._leaders.session.rng.uniform(0.75, 1.25))
            await self._leaders.refresh()
            # Elections are awaited and connections are opened here, so that no commit waits for them.
            await self._leaders.ends(logs_of(self._topics()), unread=self._unread)
            if self._unread:
                return await self._without_pause(f"{self._leaders.name_of(min(self._unread))} could not be read")
            try:
                return await self._attempt()
            except (NoRestorePointError, PenstockError) as error:
                reason = str(error)
        return await self._without_pause(reason)

    def _topics(self) -> Sequence[TopicDescription]:
        return self._choose([*self._leaders.topics.values()])

    # ---- with a pause (rules 106, 107)

    async def _attempt(self) -> BackupEnds:
        topics, pauses = self._topics(), dict[int, int]()
        coordinators = self._nodes(TRANSACTIONS_TOPIC)
        group_nodes = self._nodes(OFFSETS_TOPIC) if coordinators else []
        try:
            await all_of(self._pause(node_id, pauses) for node_id in coordinators)
            groups = await all_of(map(self._offsets, group_nodes))
            ends = await self._ends(topics)
        finally:
            held = await all_of(self._resume(*one) for one in pauses.items())
        if (failure := await self._leaders.refresh_to_latest()) is not None:
            raise failure
        self._check_coordinators(TRANSACTIONS_TOPIC, held, "did not hold its commits back until the ends were read")
        if coordinators:
            self._check_coordinators(OFFSETS_TOPIC, [one.leader_epochs for one in groups], "did not list its offsets")
        for log in self._outdated(ends):
            raise NoRestorePointError(f"{self._leaders.name_of(log)} is new, or has a new leader")
        return BackupEnds(self._topics(), ends, [offset for one in groups for offset in one.offsets])

    def _internal(self, name: str) -> list[tuple[int, int | None, int]]:
        """Return the number, the leader and the leader epoch of each partition of an internal topic."""
        topics = (topic for topic in self._leaders.internal.values() if topic.name == name)
        return [(one.partition, one.leader, one.leader_epoch) for topic in topics for one in topic.partitions]

    def _nodes(self, name: str) -> list[int]:
        """Return the leaders of an internal topic."""
        nodes = set[int]()
        for partition, leader, _ in self._internal(name):
            if leader is None:
                raise NoRestorePointError(f"partition {partition} of {name} has no leader")
            nodes.add(leader)
        return sorted(nodes)

    async def _pause(self, node_id: int, pauses: dict[int, int]) -> None:
        answer = await self._leaders.call(node_id, "PauseCommits", pb.PauseCommitsRequest(), pb.PauseCommitsResponse)
        pauses[node_id] = answer.pause_id

    async def _resume(self, node_id: int, pause_id: int) -> Mapping[int, int]:
        request = pb.ResumeCommitsRequest(pause_id=pause_id)
        with suppress(PenstockError):  # the pause ends by itself, and counts as not held
            return (await self._leaders.call(node_id, "ResumeCommits", request, pb.ResumeCommitsResponse)).leader_epochs
        return {}

    async def _offsets(self, node_id: int) -> pb.ListTransactionalOffsetsResponse:
        request, returns = pb.ListTransactionalOffsetsRequest(), pb.ListTransactionalOffsetsResponse
        return await self._leaders.call(node_id, "ListTransactionalOffsets", request, returns)

    async def _ends(self, topics: Sequence[TopicDescription]) -> dict[LogId, LogEnd]:
        ends = {}
        for log, answer in (await self._leaders.ask(logs_of(topics))).items():
            if isinstance(answer, PenstockError):
                raise answer
            ends[log] = answer
        return ends

    def _check_coordinators(self, name: str, answers: Sequence[Mapping[int, int]], failure: str) -> None:
        """Check that exactly the current coordinators have answered."""
        current = {(partition, epoch) for partition, _, epoch in self._internal(name)}
        for partition, _ in sorted(current ^ {one for answer in answers for one in answer.items()}):
            raise NoRestorePointError(f"the coordinator of partition {partition} of {name} {failure}")

    def _outdated(self, ends: Mapping[LogId, LogEnd]) -> list[LogId]:
        """Return the chosen logs whose end is missing, or is from a leader that has been replaced."""
        return [
            log
            for topic in self._topics()
            for log, one in zip(logs_of([topic]), topic.partitions, strict=True)
            if log not in ends or ends[log].compaction.leader_epoch < one.leader_epoch
        ]

    # ---- without one (rule 111)

    async def _without_pause(self, reason: str) -> BackupEnds:
        """Wait until all that was written before the positions were read is decided, but not beyond the timeout."""
        leaders = self._leaders
        await leaders.refresh_to_latest()
        topics, began_ms = self._topics(), self._clock.monotonic_ms()
        first = await leaders.ends([log for log in logs_of(topics) if log not in self._unread], unread=self._unread)
        ends, held_up = dict(first), [*first]
        for wait_ms in (min(SHORT_TRANSACTION_MS, leaders.timeout_ms), leaders.timeout_ms):
            while held_up := [
                log
                for log in held_up
                if log.topic_id in leaders.topics
                and log not in self._unread
                and ends[log].stable < first[log].high_watermark
            ]:
                if self._clock.monotonic_ms() >= began_ms + wait_ms:
                    harmless = await self._with_only_open_transactions(held_up)
                    ends, held_up = ends | harmless, [log for log in held_up if log not in harmless]
                    break
                await self._clock.sleep_ms(LOOK_MS)
                ends |= await leaders.ends(held_up, unread=self._unread)
        unread = {log: error for log, error in self._unread.items() if log.topic_id in leaders.topics}
        return BackupEnds([one for one in topics if one.topic_id in leaders.topics], ends, (), reason, held_up, unread)

    async def _with_only_open_transactions(self, logs: Sequence[LogId]) -> dict[LogId, LogEnd]:
        """Return the ends that leave out only transactions which are still open. No position depends on those."""
        coordinators = [leader for _, leader, _ in self._internal(TRANSACTIONS_TOPIC)] or [None]
        still_open = {
            one.producer_id
            for one in await self._leaders.open_transactions()
            if one.coordinator == coordinators[one.producer_id % len(coordinators)]
        }
        ends = await self._leaders.ends(logs, unread=self._unread)
        return {log: end for log, end in ends.items() if end.undecided.keys() <= still_open}
