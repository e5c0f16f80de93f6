"""Deliberate bugs in the store, for each of its rules (docs/simulation.md). The worlds of the store must show each."""

import inspect
import textwrap
from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any
from unittest import mock

from penstock.storage import store
from penstock.storage.block_rows import BlockRows
from penstock.storage.checkpoints import Checkpoints
from penstock.storage.commit import Committer
from penstock.storage.journal import Journal
from penstock.storage.journal_file import JournalFile
from penstock.storage.segment_files import SegmentFiles
from penstock.storage.snapshots import LiveSnapshots
from penstock.storage.state_transaction import StateTransaction
from penstock.storage.store import Store
from penstock.storage.write_group import WriteGroup
from tests.simulation.store.world import run


@dataclass(frozen=True)
class Mutant:
    """A change to the source of one function."""

    number: int  # of the rule
    name: str
    what: str
    change: tuple[Any, str, str, str]  # where its callers look for the function, its name, a piece of it, a substitute
    budget: int = 1_000

    @property
    def rule(self) -> str:
        return f"store {self.number}"

    def apply(self) -> AbstractContextManager[object]:
        """While this lasts the rule is broken."""
        owner, name, text, substitute = self.change
        function, scope = getattr(owner, name), {}
        source = textwrap.dedent(inspect.getsource(function))
        assert text in source, f"{function.__qualname__} does not have {text!r}"
        exec(source.replace(text, substitute), function.__globals__, scope)
        return mock.patch.object(owner, name, scope[name])


def caught(mutant: Mutant, seeds: Iterable[int]) -> int | None:
    """Return the first of these seeds whose world violates a rule. A mere exception does not count."""
    with mutant.apply():
        for seed in seeds:
            failure = run(seed).failure
            if failure is not None and not failure.startswith("Traceback"):
                return seed
    return None


MUTANTS = [
    Mutant(
        1,
        "acknowledged unsynced",
        "at level commit, a group is acknowledged without a sync",
        (Committer, "_perform", "self.sync()", "pass"),
    ),
    Mutant(
        1,
        "visible unsynced",
        "readers see a group before it is synced",
        (Committer, "_perform", "self.sync()", "store.replace(group._logs); self.sync()"),
    ),
    Mutant(
        1,
        "recovered unsynced",
        "a start serves groups that the last process did not sync",
        (Journal, "recover", "self.sync()", "self.synced = self._previous"),
    ),
    Mutant(
        2,
        "segment unsynced",
        "the state store names blocks that are not synced",
        (SegmentFiles, "_append", "readahead=False", "readahead=False, sync=False"),
    ),
    Mutant(
        2,
        "folder unsynced",
        "the state store names a file whose name is not synced",
        (SegmentFiles, "append", "sync_directory(self.path)", "pass"),
    ),
    Mutant(
        2,
        "journal freed early",
        "a commit frees groups that another log's memtable needs",
        (StateTransaction, "commit", "journal.cursor(needed)", "journal.cursor(needed + 1)"),
    ),
    Mutant(
        2,
        "checkpoint includes too much",
        "a checkpoint says that it has the groups that were written while it ran",
        (Checkpoints, "_apply", "move.memtable.stored, running.group)", "move.memtable.stored, running.group + 1)"),
    ),
    Mutant(
        3,
        "replayed twice",
        "a recovery performs the last group again that a log's row includes",
        (store, "replay", "number > included.get(local, number)", "number >= included.get(local, number + 1)"),
    ),
    Mutant(
        3,
        "numbers given twice",
        "after a recovery, groups get numbers that rows of logs name already",
        (Journal, "recover", "max(self._previous, cursor.last)", "self._previous"),
    ),
    Mutant(
        4,
        "replay after a direct write",
        "a write to the state store does not note which groups came before it",
        (WriteGroup, "commit_state", "store.journal.last", "0"),
    ),
    Mutant(
        4,
        "late checkpoint counts",
        "a checkpoint is committed although its log was written to the state store meanwhile",
        (Checkpoints, "_is_valid", "store.memtables.get(data) is not running.memtable", "False"),
    ),
    Mutant(
        4,
        "late move counts",
        "blocks are moved although they were cut, trimmed or compacted meanwhile",
        (Checkpoints, "_is_valid", "body == pack_block(block)", "True"),
    ),
    Mutant(
        4,
        "expired producer replayed",
        "a producer is forgotten in the state store, and stays in the journal",
        (WriteGroup, "_expire_producers", "self._to_state_store(local)", "pass"),
    ),
    Mutant(
        5,
        "torn group replayed",
        "the CRC of a group is not checked",
        (Journal, "_read", "content, position + SALT_BYTES)[0] !=", "content, position + SALT_BYTES)[0] == -1 -"),
    ),
    Mutant(
        5,
        "foreign group replayed",
        "the salt of a group is not checked",
        (Journal, "_read", "not content.startswith(self._salt, position)", "False"),
    ),
    Mutant(
        5,
        "strays stay",
        "a group behind a torn one is left, and later passes for a successor",
        (Journal, "recover", "self._file.write(position, bytes(ALIGN))", "pass"),
    ),
    Mutant(
        5,
        "damage taken for the end",
        "later groups do not show that a missing one was synced",
        (Journal, "recover", ", *witnesses)", ")"),
    ),
    Mutant(
        5,
        "note ignored",
        "a damaged last group is cut although the lock file says that it was synced",
        (Journal, "recover", "max(noted, ", "max(0, "),
    ),
    Mutant(
        6,
        "unlinked while named",
        "a file is removed before the commit that stops naming it",
        (
            StateTransaction,
            "commit",
            "self.blocks.flush()",
            (
                "self.blocks.flush(); "
                "[store.environment.segments.remove(key[1]) for key, r in self.blocks.changed.items() if not r.live]"
            ),
        ),
    ),
    Mutant(
        6,
        "unnamed files stay",
        "a start leaves the files that are not named",
        (Store, "__init__", "for segment in unnamed]", "for segment in ()]"),
    ),
    Mutant(
        6,
        "short file accepted",
        "a start does not look at the lengths of segments",
        (store, "check_files", "length < needed", "False"),
    ),
    Mutant(
        6,
        "removed file is damage",
        "a reader whose segment was removed meanwhile does not begin again",
        (LiveSnapshots, "check_gone", "is not None", "is None"),
    ),
    Mutant(
        7,
        "appended to after a dropped move",
        "a segment is used again that has rows beyond its noted end",
        (Checkpoints, "_target", "self._targets.pop(", "self._targets.get("),
    ),
    Mutant(
        7,
        "deleted records stay",
        "a segment with deleted records is never rewritten",
        (BlockRows, "note_deleted", "due_ms < found.due_ms", "False"),
    ),
    Mutant(
        8,
        "unwritten cache replayed",
        "after a failed sync, a start builds on groups that only the cache has",
        (JournalFile, "read", "os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)", "pass"),
    ),
    Mutant(
        8,
        "failed sync ignored",
        "the process goes on after a failed sync of the journal",
        (JournalFile, "sync", "raise CommitFailedError(", "return  # "),
    ),
    Mutant(
        8,
        "full store appends",
        "appends go into the journal of a full store",
        (Committer, "_attempt", "store.room.check(appended)", "pass"),
    ),
    Mutant(
        8,
        "full store deletes nothing",
        "a full store refuses all writes",
        (Committer, "_attempt", "if appended and refused is None:", "if True:"),
    ),
    Mutant(
        9,
        "journal without limit",
        "the journal grows instead of letting appends wait",
        (Journal, "_reaches", "self.capacity", "(1 << 30)"),
    ),
    Mutant(
        9,
        "readers wait for commits",
        "a reader waits while the state store is synced",
        (LiveSnapshots, "_begin", "(not unpublished or txn.id() < unpublished)", "not unpublished"),
    ),
]
