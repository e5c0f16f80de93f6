"""The calls that one backup makes to RestorePointService, and the safepoint with which it holds compaction back."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from penstock.backup.formats.log_end import LogEnd, LogId
from penstock.client.admin import topic_requests
from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.admin.descriptions import TopicDescription
from penstock.client.consumer.compaction_progress import CompactionProgress
from penstock.client.errors import RequestTimeoutError, UnavailableError, error_of, is_retriable
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.list_offsets import ATTEMPT_TIMEOUT_MS, refresh_leaders
from penstock.client.network.retry import CallRetryPolicy
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_LOG_END_QUERIES
from penstock.protocol.reasons import Reason
from penstock.v1 import restore_point_service_pb2 as pb
from penstock.v1 import transaction_service_pb2 as transaction_pb
from penstock.v1.restore_point_service_pb2_grpc import RestorePointServiceStub

RENEWAL_MS = 4_000
"""The time between two renewals of the safepoint, which lasts 15 s."""
_LATE = {Reason.UNKNOWN_TOPIC, Reason.UNKNOWN_PARTITION}
"""The errors of a leader whose metadata differs from the backup's."""
type EndsOrErrors = Mapping[LogId, LogEnd | PenstockError]


class BackupLeaders:
    """One backup's view of who leads each partition, and its calls to those nodes."""

    def __init__(self, caller: AdminCaller) -> None:
        self.session = caller.open_session()
        self.timeout_ms = caller.timeout_ms
        self.topics: dict[bytes, TopicDescription] = {}
        """The topics of users by id, as of the last `refresh`."""
        self.internal: dict[bytes, TopicDescription] = {}
        self._caller = caller
        self._refreshing = asyncio.Lock()
        self._safepoint_id = self.session.rng.randrange(1, 2**63)
        self._with_safepoint: set[LogId] = set()

    async def refresh(self) -> None:
        """Read the topics and the addresses of their leaders again."""
        async with self._refreshing:  # an older list must not replace a newer one
            topics = await topic_requests.list_topics(self._caller, include_internal=True)
            internal = {
                one.topic_id: one for one in topics if one.name.startswith("__") and one.topic_id not in self.topics
            }
            if internal.keys() - self.internal.keys():  # a user's topic may have such a name too
                for one in await topic_requests.list_topics(self._caller, include_internal=False):
                    internal.pop(one.topic_id, None)
            self.internal, self.topics = internal, {one.topic_id: one for one in topics if one.topic_id not in internal}
        await refresh_leaders(self.session, self.timeout_ms)

    async def refresh_to_latest(self) -> PenstockError | None:
        """Refresh. Return None if the topics show all that was committed before this call, or else why they may not."""
        request, policy, failure = pb.GetLatestVersionRequest(), CallRetryPolicy(ATTEMPT_TIMEOUT_MS), None
        try:
            await self._caller.call_any_cluster(_rpc("GetLatestVersion"), request, pb.GetLatestVersionResponse, policy)
        except PenstockError as error:
            failure = error
        await self.refresh()
        return failure

    def name_of(self, log: LogId) -> str:
        """Name a partition in a sentence."""
        topic = self.topics.get(log.topic_id)
        return f"partition {log.partition} of {'a deleted topic' if topic is None else repr(topic.name)}"

    async def call[Answer](self, node_id: int, method: str, request: object, returns: type[Answer]) -> Answer:
        """Call a method of RestorePointService at one node, once."""
        return await self._at(node_id, _rpc(method), request, returns)

    async def _at[Answer](
        self, node_id: int, rpc: Callable[[BrokerConnection], object], request: object, returns: type[Answer]
    ) -> Answer:
        address = self.session.metadata.catalog.brokers.get(node_id)
        if address is None:
            raise UnavailableError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now")
        return await self.session.caller.at_node(rpc, request, returns, (node_id, address), ATTEMPT_TIMEOUT_MS)

    # ---- the ends of logs

    async def ends(
        self, logs: Collection[LogId], *, ends_safepoint: bool = False, unread: dict[LogId, PenstockError] | None = None
    ) -> dict[LogId, LogEnd]:
        """Like `ask`, but follow leaders that move. Raises RequestTimeoutError and errors of the leaders.

        With `unread`, the errors of single logs are put there instead.
        """
        clock, backoff, found = self.session.clock, Backoff(self.session.rng), dict[LogId, LogEnd]()
        deadline_ms, failed = clock.monotonic_ms() + self.timeout_ms, {} if unread is None else unread
        while True:
            wanted = [log for log in logs if log not in found and log not in failed]
            answers = await self.ask(wanted, ends_safepoint=ends_safepoint)
            found |= {log: one for log, one in answers.items() if isinstance(one, LogEnd)}
            errors = {log: one for log, one in answers.items() if isinstance(one, PenstockError)}
            for log, error in errors.items():
                if not is_retriable(error) and error.reason not in _LATE:
                    failed[log] = error
                elif clock.monotonic_ms() >= deadline_ms:
                    text = f"the offsets of {self.name_of(log)} were not found within {self.timeout_ms} ms"
                    failed[log] = RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, f"{text}; last error: {error}")
            if failed and unread is None:
                raise next(iter(failed.values()))
            if errors.keys() <= failed.keys():
                return found
            await clock.sleep_ms(backoff.next_ms())
            await self.refresh()

    async def ask(self, logs: Iterable[LogId], *, ends_safepoint: bool = False) -> EndsOrErrors:
        """Ask each leader once where its logs end, and set safepoints on compacted ones. Leave out deleted topics."""
        by_leader: dict[int, list[LogId]] = {}
        for log in logs:
            if (topic := self.topics.get(log.topic_id)) is not None:
                leader = topic.partitions[log.partition].leader
                by_leader.setdefault(-1 if leader is None else leader, []).append(log)
                if ends_safepoint:
                    self._with_safepoint.discard(log)
                elif is_compacted(topic):
                    self._with_safepoint.add(log)
        answers = await all_of(
            self._ask_node(node_id, led[at : at + MAX_LOG_END_QUERIES], ends_safepoint=ends_safepoint)
            for node_id, led in by_leader.items()
            for at in range(0, len(led), MAX_LOG_END_QUERIES)
        )
        return {log: one for answer in answers for log, one in answer.items()}

    async def _ask_node(self, node_id: int, logs: Sequence[LogId], *, ends_safepoint: bool) -> EndsOrErrors:
        queries = [pb.LogEndQuery(topic_id=topic_id, partition=partition) for topic_id, partition in logs]
        request = pb.DescribeLogEndsRequest(queries=queries, lease_id=self._safepoint_id, ends_lease=ends_safepoint)
        try:
            answer = await self.call(node_id, "DescribeLogEnds", request, pb.DescribeLogEndsResponse)
            return dict(zip(logs, map(_end_of, answer.results), strict=True))
        except PenstockError as error:
            return dict.fromkeys(logs, error)

    async def open_transactions(self) -> Sequence[transaction_pb.TransactionSummary]:
        """Return one page of the open transactions, from the coordinators that answer."""
        request = transaction_pb.ListTransactionsRequest(
            page_size=PAGE_SIZE, states=[transaction_pb.TRANSACTION_STATE_OPEN]
        )
        with suppress(PenstockError):
            returns = transaction_pb.ListTransactionsResponse
            return (await self._caller.read(lambda c: c.transactions.ListTransactions, request, returns)).transactions
        return ()

    async def renew_safepoint(self) -> None:
        """Renew the safepoint until cancelled. A safepoint that is lost shows when its log has been read."""
        while True:
            await self.session.clock.sleep_ms(RENEWAL_MS)
            await self.ask(sorted(self._with_safepoint))


def is_compacted(topic: TopicDescription) -> bool:
    """Return whether compaction works in a topic."""
    return "compact" in topic.config.cleanup_policy


def has_retention(topic: TopicDescription) -> bool:
    """Return whether the start of a topic's logs moves by itself."""
    config = topic.config
    is_limited = config.retention_ms is not None or bool(config.retention_bytes)
    return (is_limited and "delete" in config.cleanup_policy) or config.finished_retention_ms is not None


def logs_of(topics: Iterable[TopicDescription]) -> list[LogId]:
    """Return all partitions of the topics."""
    return [LogId(topic.topic_id, at) for topic in topics for at in range(len(topic.partitions))]


async def all_of[Answer](calls: Iterable[Awaitable[Answer]]) -> list[Answer]:
    """Wait for all calls, also if one fails. Then return their answers, or raise the first error."""
    answers = []
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        answers.append(outcome)
    return answers


def _rpc(method: str) -> Callable[[BrokerConnection], object]:
    return lambda connection: getattr(RestorePointServiceStub(connection.channel), method)


def _end_of(result: pb.LogEndResult) -> LogEnd | PenstockError:
    if result.HasField("error"):
        return error_of(result.error)
    return LogEnd(
        result.log_start_offset,
        max(result.log_start_offset, result.last_stable_offset),
        max(result.log_start_offset, result.high_watermark),
        result.last_epoch if result.HasField("last_epoch") else None,
        dict(result.undecided),
        CompactionProgress(result.leader_epoch, result.compacted_below, result.tombstones_below),
    )
