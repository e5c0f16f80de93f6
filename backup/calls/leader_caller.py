"""Repeats a call to one partition's leader until it succeeds, fails for good, or its time is up."""

from collections.abc import Callable

from penstock.client.errors import RequestTimeoutError, is_retriable, is_unknown
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.list_offsets import by_leader, refresh_leaders
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

ATTEMPT_TIMEOUT_MS = 30_000
LATE_MS = 10_000
"""For this long, a leader may not know yet that the topic is being restored from this backup."""


class LeaderCaller:
    """Makes calls to one partition's leader, and follows the partition to its new leader."""

    def __init__(self, session: ClientSession, partition: TopicPartition, topic_id: bytes, timeout_ms: int) -> None:
        """`timeout_ms` covers one call with all its attempts."""
        self._session = session
        self._partition = partition
        self._topic_id = topic_id
        self._timeout_ms = timeout_ms

    async def call[Answer](
        self,
        rpc: Callable[[BrokerConnection], object],
        request: object,
        returns: type[Answer],
        is_late: Callable[[PenstockError], bool] = lambda _: False,
    ) -> Answer:
        """Make a call that may be repeated. Raises RequestTimeoutError and errors of the leader.

        `is_late` says whether an error may mean that the leader has not heard of a change yet.
        """
        clock, backoff = self._session.clock, Backoff(self._session.rng)
        began = clock.monotonic_ms()
        while True:
            try:
                return await self._attempt(rpc, request, returns)
            except PenstockError as error:
                may_be_late = is_late(error) and clock.monotonic_ms() < began + LATE_MS
                if not (is_retriable(error) or is_unknown(error) or may_be_late):
                    raise
                left_ms = began + self._timeout_ms - clock.monotonic_ms()
                if left_ms <= 0:
                    name = f"partition {self._partition.partition} of {self._partition.topic!r}"
                    text = f"{name} did not take the request for {self._timeout_ms} ms; last error: {error}"
                    raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, text) from error
            await clock.sleep_ms(backoff.next_ms())
            await refresh_leaders(self._session, max(1, left_ms))

    async def _attempt[Answer](
        self, rpc: Callable[[BrokerConnection], object], request: object, returns: type[Answer]
    ) -> Answer:
        session = self._session
        await session.metadata.topic(self._partition.topic, self._timeout_ms)
        address = next(iter(by_leader(session, [self._partition])), None)
        if address is None:
            raise RequestTimeoutError(Reason.LEADER_NOT_AVAILABLE, "the partition has no leader now")
        try:
            return await session.caller.once(rpc, request, returns, address, ATTEMPT_TIMEOUT_MS, write=True)
        except PenstockError as error:
            session.metadata.catalog.learn_leader(self._topic_id, self._partition.partition, error.metadata)
            raise


def is_invalid(error: PenstockError) -> bool:
    """The `is_late` for calls that a leader with old metadata refuses as invalid (see LATE_MS)."""
    return error.reason is Reason.INVALID_ARGUMENT
