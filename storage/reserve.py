"""Which appends a full store takes from its reserve, so that programs can work off what it holds (ADR 18). Pure."""

from dataclasses import dataclass

from penstock.storage.types import ReserveUse
from penstock.storage.writes import Append, appended_bytes


@dataclass(slots=True)
class ReserveBudget:
    """The part of the reserve that one group commit may use. Sizes in bytes."""

    left: int = 0
    kept: int = 0
    """The last part, which is only for internal topics and markers."""

    def take(self, write: Append) -> bool:
        """Return whether the append may be performed, and if so, count it."""
        use, size = write.log.reserve_use, appended_bytes([write])
        if use is ReserveUse.ALL or (use and all(batch.header.control for batch in write.batches)):
            room = self.left
        elif use is ReserveUse.REPLICATION:
            room = self.left - self.kept - _bytes_after(write, size)
        else:
            room = 0
        if room <= 0 or size > room:
            return False
        self.left -= size
        return True


def _bytes_after(write: Append, size: int) -> int:
    """Estimate what a follower still lacks after this append. A catch-up that ends halfway only wastes the reserve."""
    start, end = write.batches[0].base_offset, write.batches[-1].last_offset + 1
    return size * max(0, write.log.leader_mark - end) // (end - start)
