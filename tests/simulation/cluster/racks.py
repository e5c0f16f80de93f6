"""Which worlds have racks. There each node has a rack of its own, and consumers read from the replicas in theirs."""

from collections.abc import Callable
from typing import Any

FIRST_SEED = 100_000
"""The worlds below stay as they are, because mutants are looked for in them."""
KEPT_WITHOUT = frozenset({9100149, 179825404600005})
"""The seeds of regressions that were found without racks, and would not show the same with them."""


def has_racks(seed: int) -> bool:
    return seed >= FIRST_SEED and seed % 2 == 1 and seed not in KEPT_WITHOUT


def rack_of(node_id: int) -> str:
    return f"rack-{node_id}"


def count_follower_reads(partition: Any, count: Callable[[str], None]) -> None:
    """Have the world count the reads in which this replica gives batches as a follower."""
    reader = partition._follower_reader

    async def read(request: Any) -> Any:
        batches = await type(reader).read(reader, request)
        if batches:
            count("reads at followers")
        return batches

    reader.read = read
