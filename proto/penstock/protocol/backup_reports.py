"""What clients and nodes agree on about the reports of backups: their limits, and how a location is written."""

import os

MAX_LOCATION_BYTES = 1_024
MAX_BACKUP_NAME_BYTES = 300
MAX_FAILURE_CHARACTERS = 1_000
MAX_EVERY_MS = 3_650 * 86_400_000


def encodable(text: str) -> str:
    """Escape what UTF-8 cannot encode. Python keeps the undecodable bytes of file names in such characters."""
    return text.encode(errors="backslashreplace").decode()


def reported_location(address: str) -> str:
    """Return the address under which a location is reported: without slashes at the end, and a folder as absolute."""
    return encodable(address.rstrip("/") if "://" in address else os.path.abspath(address))


SURPLUS_WORDS = "backups stay beyond the"
"""A reported failure of pruning that begins with a number and these words is only a warning of too many backups."""


def is_surplus(prune_failure: str) -> bool:
    """Return whether a pruning has worked, but has left far more backups than its options count."""
    return prune_failure.partition(" ")[2].startswith(SURPLUS_WORDS)
