"""The topics, and the records that some of them have before the programs start. Pure."""

PARTITIONS = 3
"""Of INPUT and OUTPUT. The other topics have one."""
INPUT = "input"
"""All groups read it. Each tick adds the value `TICK.PARTITION` to each partition."""
OUTPUT = "output"
"""All programs write to it. A value begins with the name of its writer."""
TIMED = "timed"
COMPACTED = "compacted"
TO_TOMBSTONE = "to-tombstone"
TRANSACTED = "transacted"

BEGIN_MS = 1_700_000_000_000
TIMED_BATCHES = ((10, 20, 30), (60, 40, 50), (45,), (80, 70))
"""The times of the records of each batch, in seconds after BEGIN_MS. They are out of order."""
SEARCHED_TIMES = tuple(BEGIN_MS + 1000 * seconds for seconds in (0, 20, 35, 61, 81))

OVERWRITTEN = ("a", "1")
EARLIER_TOMBSTONE = ("c", None)
_CHANGES = (OVERWRITTEN, ("b", "1"), ("c", "1"), ("d", "1"), ("a", "2"), EARLIER_TOMBSTONE)
CHANGES = {COMPACTED: (*_CHANGES, ("b", "2")), TO_TOMBSTONE: (*_CHANGES, ("b", None))}
"""The keys and values of the compacted topics. Each is a batch."""

ABORTED = "aborted-"
TRANSACTIONS = ((("a", "1"), ("b", "1")), (("a", f"{ABORTED}2"), ("c", f"{ABORTED}1")), (("b", "2"),))
AFTER_TRANSACTIONS = ("d", "1")
"""A record outside a transaction, so that a reader can tell the end from a record's offset."""

WRITTEN = {**CHANGES, TRANSACTED: (*(record for one in TRANSACTIONS for record in one), AFTER_TRANSACTIONS)}


def of_tick(tick: int) -> list[str]:
    """Return the value that a tick adds to each partition of INPUT."""
    return [f"{tick}.{partition}" for partition in range(PARTITIONS)]
