"""Compares what was acknowledged to the demo's publisher with what consumers received. Pure."""

from collections import Counter
from collections.abc import Iterator, Sequence

from penstock.client import Delivery, PenstockError, Record
from penstock.protocol.reasons import Outcome

Position = tuple[int, int]
"""Partition and offset."""


class Ledger:
    """The outcome of each order, by number: where it was stored, or how it failed."""

    def __init__(self) -> None:
        self.positions: dict[int, Position] = {}
        self.unknown: set[int] = set()
        self.refused: dict[int, PenstockError] = {}

    def acknowledged(self, number: int, delivery: Delivery) -> None:
        """Note an acknowledgement."""
        self.positions[number] = (delivery.partition, delivery.offset)

    def failed(self, number: int, error: PenstockError) -> None:
        """Note a failure, or an unknown outcome."""
        if error.outcome is Outcome.UNKNOWN:
            self.unknown.add(number)
        else:
            self.refused[number] = error

    def summary(self) -> str:
        """Count the outcomes."""
        total = len(self.positions) + len(self.unknown) + len(self.refused)
        return (
            f"{len(self.positions):,} of {total:,} orders acknowledged, {len(self.refused)} refused, "
            f"{len(self.unknown)} of unknown outcome"
        )

    def missing(self, records: Sequence[Record]) -> set[int]:
        """Return the acknowledged orders that are not among `records`."""
        return self.positions.keys() - {number_of(record) for record in records}

    def problems(self, records: Sequence[Record], how: str) -> Iterator[str]:
        """Describe what is wrong with the records that a consumer received."""
        for number in sorted(self.missing(records)):
            yield f"order {number}, acknowledged at {self.positions[number]}, was not {how}"
        for number, times in Counter(map(number_of, records)).items():
            if times > 1:
                yield f"order {number} was {how} {times} times"
        latest: dict[bytes | None, int] = {}
        for record in records:
            number, position = number_of(record), (record.partition, record.offset)
            if number in self.refused:
                yield f"order {number}, refused, was {how} at {position}"
            if self.positions.get(number, position) != position:
                yield f"order {number}, acknowledged at {self.positions[number]}, was {how} at {position}"
            if number < latest.get(record.key, -1):
                yield f"order {number} was {how} after order {latest[record.key]} of the same customer"
            latest[record.key] = number


def number_of(record: Record) -> int:
    """Return the number of the order."""
    return int(dict(record.headers)["number"] or b"")
