"""Tells whether the node's earlier runs all ended in a clean shutdown, with every append synced to disk (rule 9).

At durability `commit` that is always so. At `interval` and `os`, a clean stop writes a mark file, which the next start
removes. A node that starts without the mark may have lost appends, and therefore is removed from the ISRs.
Rule 9 is in docs/internals/replication-rules.md.
"""

import logging
from pathlib import Path

from penstock import _system

_log = logging.getLogger("penstock.node.process.clean_stop")

MARK = "clean-stop"


class CleanShutdownFile:
    """The mark of a clean stop. It is read at start, and written after the writer has synced everything."""

    def __init__(self, data_dir: Path, durability: str, start_ids: tuple[bytes, ...]) -> None:
        self._path = data_dir / MARK
        self._always = durability == "commit"
        marked_start_id = self._path.read_text() if self._path.exists() else ""
        self._path.unlink(missing_ok=True)
        never_started = not start_ids
        # Each run has a start id. The mark counts only if the latest run wrote it.
        self.all_clean = self._always or never_started or marked_start_id == start_ids[-1].hex()

    def registered(self) -> None:
        """Note that the controller has accepted the registration.

        The controller now knows of any earlier unclean shutdown, so only this run counts from here on.
        """
        self.all_clean = True

    def record(self, start_id: bytes) -> None:
        """Write the mark, now that everything is durable.

        Skipped if the controller was not told about an unclean stop yet.
        """
        if self._always or not self.all_clean:
            return
        try:
            with self._path.open("w") as file:
                file.write(start_id.hex())
                file.flush()
                _system.sync_file(file.fileno())
        except OSError as error:  # for example a full disk; the next start is then treated as following an unclean stop
            _log.warning(
                "cannot write %s, so the next start counts as following an unclean stop: %s", self._path, error
            )
