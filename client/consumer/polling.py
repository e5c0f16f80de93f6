"""Hands a consumer's fetched records to the application, for `poll` and for iteration.

Partitions take turns. An error of a partition is raised before more records are given out. In a group the application's
listener is first called for all changes of the assignment. Cancelling a wait loses nothing: a record is either returned
or stays buffered.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from itertools import starmap
from typing import Any

from penstock.client.checks import not_open
from penstock.client.consumer.catch_up import ConsumerCatchUp
from penstock.client.consumer.cursor import PartitionCursor
from penstock.client.consumer.decoding_cursor import DeserializingCursor
from penstock.client.consumer.fetched import FetchedBatch
from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.client.consumer.group.reader import ConsumerGroupReader
from penstock.client.errors import InvalidRequestError, LogDamagedError, UndecodableRecordError
from penstock.client.producer.senders import work_for
from penstock.client.records import Record, TopicPartition
from penstock.protocol.reasons import Reason


class RecordPoller:
    """The part of a consumer that hands fetched records to the application. Used from one event loop."""

    def __init__(
        self,
        fetcher: ConsumerFetcher,
        group: ConsumerGroupReader | None,
        check_reader: Callable[[], None],
        catch_up: ConsumerCatchUp,
    ) -> None:
        """`check_reader` raises an error if the caller may not poll now."""
        self.tells_changes = True
        """Whether polls call the group's listener. If not, they return early, and the blocking consumer calls it."""
        self._fetcher = fetcher
        self._group = group
        self._check_reader = check_reader
        self._catch_up = catch_up
        self._turn: deque[PartitionCursor] = deque()
        self._offsets_of_turn = range(0)
        self._hands_out = True
        """Records that are taken count as handed out to the application."""
        self._left: Iterator[Record] = iter(())
        """In a group, the rest of the batch that iterating has opened. This is the cursor's own iterator."""
        self._left_partition = TopicPartition("", 0)

    async def poll(self, max_records: int, timeout_s: float) -> list[Record[Any, Any]]:
        """See Consumer.poll."""
        until_s = asyncio.get_running_loop().time() + timeout_s
        while await self._wait_for_data(timeout_s):
            records = self._take(max_records)
            timeout_s = until_s - asyncio.get_running_loop().time()
            if records or timeout_s <= 0 or not self._expects_records(max_records):
                return records
        return []

    def _expects_records(self, max_records: int) -> bool:
        """Return whether a poll that has taken nothing keeps waiting: programs take an empty one for the end.

        A schema is being fetched, or the position has passed only offsets without records, and a log may have more.
        """
        if self._fetcher.decoding is not None:
            return True
        cursors = (one for one in self._fetcher.cursors.values() if not (one.paused or one.stopped))
        return max_records > 0 and any(not 0 <= one.last_stable_offset <= one.fetch_offset for one in cursors)

    async def poll_batches(self, max_batches: int, timeout_s: float) -> list[FetchedBatch]:
        """See Consumer.poll_batches."""
        batches: list[FetchedBatch] = []
        if not await self._wait_for_data(timeout_s):
            return batches
        while len(batches) < max_batches:
            cursor = self._next_cursor()
            if cursor is None:
                break
            batch, credited_batch = cursor.take_batch()
            if batch is not None:
                batches.append(batch)
            self._handed_out(cursor)
            if credited_batch is not None:
                self._fetcher.give_back(cursor, [credited_batch])
        return batches

    async def poll_ahead(self, max_records: int, timeout_s: float) -> list[Record[Any, Any]]:
        """Poll in a group for another thread, which hands the records out one by one."""
        self._check_open()
        self._check_reader()
        group = self._group
        if group is None or not await self._wait_in_group(group, timeout_s):
            return []
        self._hands_out = False
        try:
            records = self._take(max_records)
        finally:
            self._hands_out = True
        group.positions.send_ahead(starmap(TopicPartition, {record[:2] for record in records}))
        return records

    async def next(self) -> tuple[Record[Any, Any], Iterator[Record[Any, Any]]]:
        """Wait for the next record, without a group. Also return an iterator over the rest of its batch.

        A record that the caller takes from the iterator counts as given out.
        """
        while True:
            await self._wait_for_data(None)
            records = self._take(1)
            if records:
                return records[0], self._turn[0].left

    async def next_in_group(self, group: ConsumerGroupReader) -> Record[Any, Any]:
        """Wait for the next record in a group."""
        while True:
            if group.goes_on():
                for record in self._left:
                    group.positions.hand_out(self._left_partition, record.offset + 1, record.leader_epoch)
                    return record
            work_for(group.outputs)
            if await self._wait_for_data(None):
                records = self._take(1)
                if records:
                    self._left, self._left_partition = self._turn[0].left, self._turn[0].partition
                    return records[0]

    def forget_iteration(self) -> None:
        """Drop the rest of the batch that iterating has opened: process() reads from now on, or has read."""
        self._left = iter(())

    def forget_turns(self) -> None:
        """Restart the round-robin over the partitions, because the assignment has changed."""
        self._turn.clear()

    # -- waiting

    async def _wait_for_data(self, timeout_s: float | None) -> bool:
        self._check_open()
        self._check_reader()
        await self._catch_up.turn()  # let the streams read, even if the application never waits
        self._check_open()
        if self._group is not None:
            return await self._wait_in_group(self._group, timeout_s)
        self._raise_error()
        if self._fetcher.ready:
            return True
        try:
            async with asyncio.timeout(timeout_s):
                await self._fetcher.wait(lambda: bool(self._fetcher.ready))
        except TimeoutError:
            return False
        self._check_open()
        self._raise_error()
        return bool(self._fetcher.ready)

    async def _wait_in_group(self, group: ConsumerGroupReader, timeout_s: float | None) -> bool:
        """Wait for data in a group. First tell the application all changes of its partitions: that may take longer."""
        if not group.is_subscribed:
            raise InvalidRequestError(Reason.INVALID_SUBSCRIPTION, "nothing is subscribed: give topics or a pattern")
        fetcher = self._fetcher
        deadline_s = None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s
        group.ask()
        has_timed_out = False
        while True:
            if self.tells_changes:
                await group.rebalances.tell_all()
            elif group.is_pending:
                return False
            self._check_open()
            group.check_outputs()
            self._raise_error()
            if fetcher.ready and group.may_give():
                return True
            if has_timed_out:
                return False
            try:
                with group.waiting():
                    async with asyncio.timeout_at(deadline_s):
                        await fetcher.wait(
                            lambda: group.is_pending or group.is_stopped or (bool(fetcher.ready) and group.may_give())
                        )
            except TimeoutError:
                has_timed_out = True

    def _check_open(self) -> None:
        if self._fetcher.is_closed:
            raise not_open("Consumer", is_async=True)

    def _raise_error(self) -> None:
        if self._fetcher.errors:
            raise self._fetcher.errors.popleft()

    # -- taking

    def _take(self, max_records: int) -> list[Record[Any, Any]]:
        taken_records: list[Record[Any, Any]] = []
        while len(taken_records) < max_records:
            cursor = self._next_cursor()
            if cursor is None:
                break
            try:
                records, opened = cursor.take(max_records - len(taken_records))
            except LogDamagedError as error:
                self._fetcher.stop(cursor, error)
                continue
            except UndecodableRecordError:
                if not taken_records:
                    self._pass_over(cursor)
                    raise
                break  # the next poll raises it
            taken_records += records
            self._handed_out(cursor)
            self._fetcher.give_back(cursor, opened)
        if not taken_records:
            self._raise_error()
        return taken_records

    def _pass_over(self, cursor: PartitionCursor) -> None:
        """Go on after a record that cannot be decoded. The application gets its error, so it counts as given out."""
        if isinstance(cursor, DeserializingCursor):
            cursor.pass_over()
            self._fetcher.give_back(cursor, ())
            if self._group is not None:
                self._group.positions.hand_out(cursor.partition, cursor.position, cursor.given_epoch)

    def _handed_out(self, cursor: PartitionCursor) -> None:
        if self._group is not None and self._hands_out:
            self._group.positions.hand_out(cursor.partition, cursor.position, cursor.given_epoch)

    def _next_cursor(self) -> PartitionCursor | None:
        """Return the cursor whose turn it is. Cursors without data leave the round until they have some.

        A turn covers what was fetched when it began. Otherwise a partition that fills as fast as the application reads
        would keep it for ever.
        """
        turn, ready = self._turn, self._fetcher.ready
        if turn and turn[0].has_data and turn[0].position in self._offsets_of_turn:
            return turn[0]
        if turn:
            ready.pop(ended := turn.popleft(), None)
            self._fetcher.refill(ended)
        while not turn or not turn[0].has_data:
            if turn:
                ready.pop(turn.popleft(), None)
            elif ready:
                turn.extend(ready)
            else:
                return None
        self._offsets_of_turn = range(turn[0].position, turn[0].fetch_offset)
        return turn[0]
