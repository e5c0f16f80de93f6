"""Lets the Produce requests of a Kafka connection queue with the writes of all other clients: see `InFlightLimit`."""

import asyncio
from collections.abc import Callable

from penstock.node.network.in_flight_limit import QUEUE_S, InFlightLimit, Reservation


class ProduceAdmission:
    """The reservations of one connection's Produce requests, which ask one at a time. Loop thread only."""

    def __init__(self, limit: InFlightLimit, on_admitted: Callable[[], None]) -> None:
        """`on_admitted` is called when a request that had to wait may begin."""
        self._limit, self._on_admitted = limit, on_admitted
        self._unanswered: dict[Reservation, None] = {}
        """The reservations of the requests that are admitted and not answered."""
        self._unanswered_bytes = 0
        self._next: Reservation | None = None
        """That of the request which is admitted and has not begun."""
        self._waiting: asyncio.Task[None] | None = None
        self._is_suspended = False

    def may_begin(self, size: int) -> bool:
        """Return whether the next request is admitted. If not, it is queued. May be called repeatedly."""
        if self._next is None and self._waiting is None:
            reservation = Reservation(self._limit, size, self._unanswered_bytes)
            if reservation.is_in_limit:
                self._add(reservation)
            else:
                self._waiting = asyncio.create_task(self._wait(reservation))
        return self._next is not None

    def begin(self) -> Reservation | None:
        """Return the reservation of the request that begins, if it is a Produce."""
        reservation, self._next = self._next, None
        return reservation

    def answered(self, reservation: Reservation) -> None:
        """Release the reservation of a request."""
        del self._unanswered[reservation]
        self._unanswered_bytes -= reservation.size
        reservation.release()

    def suspend(self) -> None:
        """Leave the limit while the whole connection is a stalled write. Later requests still wait, and then leave."""
        self._is_suspended = True
        for reservation in self._unanswered:
            reservation.suspend()

    def resume(self) -> None:
        """Undo `suspend`."""
        self._is_suspended = False
        for reservation in self._unanswered:
            reservation.resume()

    def close(self) -> None:
        """Leave the queue and the limit, because the connection has ended."""
        if self._waiting is not None:
            self._waiting.cancel()
        self.suspend()

    async def _wait(self, reservation: Reservation) -> None:
        await reservation.wait(lambda: None, 2 * QUEUE_S)
        self._waiting = None
        self._add(reservation)
        self._on_admitted()

    def _add(self, reservation: Reservation) -> None:
        self._next, self._unanswered[reservation] = reservation, None
        self._unanswered_bytes += reservation.size
        if self._is_suspended:
            reservation.suspend()
