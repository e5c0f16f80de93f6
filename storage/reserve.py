"""Which appends a full store takes from its reserve, so that programs can work off what it holds (ADR 111). Pure."""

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
        else:
            room = self.left - self.kept if use is ReserveUse.REPLICATION else 0
        if room <= 0 or size > room:
            return False
        self.left -= size
        return True
