"""The names in the folders of a volume, and the changes to them that are not durable yet.

A creation, an unlink and a rename are each atomic, and durable after their folder's sync. A power loss keeps any subset
of the others. Ext4 and XFS keep a prefix, which is one of these.
"""

import os
import random
import shutil
from collections import Counter
from pathlib import Path
from typing import NamedTuple

_rename = os.rename


class _Change(NamedTuple):
    source: str | None  # None: a creation
    target: str | None  # None: an unlink
    gone: str | None  # where the file is kept that has lost its name


class Names:
    """Names are relative to `path`. Files that have lost theirs are kept in a folder beside it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._aside = f"../{path.name}-unlinked"
        self._changes: list[_Change] = []
        self._kept = 0

    def created(self, name: str) -> None:
        self._changes.append(_Change(None, name, None))

    def unlink(self, name: str) -> str:
        """Return where the file is kept."""
        gone = self._put_aside(name)
        self._changes.append(_Change(name, None, gone))
        return gone

    def rename(self, name: str, target: str) -> None:
        gone = self._put_aside(target) if (self._path / target).exists() else None
        _rename(self._path / name, self._path / target)
        self._changes.append(_Change(name, target, gone))

    def sync(self, folder: str) -> None:
        self._changes = [one for one in self._changes if os.path.dirname(one.target or one.source or "") != folder]

    def settle(self) -> None:
        """All changes are durable."""
        self._changes = []
        shutil.rmtree(self._path / self._aside, ignore_errors=True)

    def lose_power(self, rng: random.Random, facts: Counter[str]) -> None:
        """Undo all changes, and make some of them again."""
        names = sorted({name for change in self._changes for name in change[:2] if name}, reverse=True)
        files = {name: self._put_aside(name) if (self._path / name).exists() else None for name in names}
        undone = []
        for source, target, gone in reversed(self._changes):
            file = files[target] if target else gone
            files |= ({target: gone} if target else {}) | ({source: file} if source else {})
            undone.append((source, target, file))
        lost = rng.choice((0.3, 0.5, 0.5, 1))
        for source, target, file in reversed(undone):
            if rng.random() < lost:
                facts["lost renames" if source and target else "lost unlinks" if source else "lost names"] += 1
                continue
            files = {name: None if other == file else other for name, other in files.items()}
            if target:
                files[target] = file
        for name, file in sorted(files.items()):
            if file and (self._path / name).parent.exists():
                _rename(self._path / file, self._path / name)

    def _put_aside(self, name: str) -> str:
        self._kept += 1
        os.makedirs(os.path.normpath(self._path / self._aside), exist_ok=True)
        kept = f"{self._aside}/{self._kept}"
        _rename(self._path / name, self._path / kept)
        return kept
