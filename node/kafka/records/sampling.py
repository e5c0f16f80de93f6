"""Decides which of a connection's compressed batches are read (ADR 24). Pure.

A library that writes wrong headers does so from its first batches on. So a connection's first batches are all read,
and then a share of them. After one that was wrong, all are read.
"""

FIRST_BYTES = 1 << 20
"""So many bytes of a connection's batches must be found right before any is believed."""
BELIEVED_PER_READ = 64
"""After that, so many bytes are believed for each that is read."""


class BatchSampler:
    """The account of one connection."""

    def __init__(self) -> None:
        self._credit = -FIRST_BYTES * BELIEVED_PER_READ
        """The bytes that may be believed. One batch may overdraw it."""
        self._was_wrong = False

    def believes(self, size: int) -> bool:
        """Return whether a batch of this size may go unread, and count it if so."""
        if self._was_wrong or self._credit <= 0:
            return False
        self._credit -= size
        return True

    def on_right(self, size: int) -> None:
        """A batch was read and needed no correction."""
        if self._credit <= 0:
            self._credit += size * BELIEVED_PER_READ

    def on_wrong(self) -> None:
        """A batch was corrected, or refused as malformed."""
        self._was_wrong = True
