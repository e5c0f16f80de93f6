"""Deliberate bugs in the store, for each of its rules (docs/simulation.md). The worlds of the store must show each."""

import inspect
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from penstock.storage import copying, directory, env, store
from penstock.storage.block_index import BlockIndexWriter
from penstock.storage.checkpoints import Checkpointer, LegacyMigrationScheduler
from penstock.storage.commit import Committer
from penstock.storage.env import StoreEnvironment
from penstock.storage.journal import WriteAheadJournal
from penstock.storage.journal_file import StoreJournalFile
from penstock.storage.segment_files import SegmentFiles
from penstock.storage.snapshots import LiveLogSnapshotSource
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.store import Store
from penstock.storage.write_group import WriteGroup
from tests.simulation.store.plan import theme_of
from tests.simulation.store.world import run


@dataclass(frozen=True)
class Mutant:
    """A change to the source of one function."""

    number: int | str  # of the rule, or the step that has none
    name: str
    what: str
    change: tuple[Any, ...]  # who has the function, its name; pieces of it, each with a substitute
    theme: str | None = None  # only worlds of this one are tried
    budget: int = 4_000

    @property
    def rule(self) -> str:
        return f"store {self.number}"

    @contextmanager
    def apply(self) -> Iterator[None]:
        """While this lasts the rule is broken."""
        owner, name, *pieces = self.change
        function, scope = getattr(owner, name), {}
        source = textwrap.dedent(inspect.getsource(function))
        for text, substitute in zip(pieces[::2], pieces[1::2], strict=True):
            assert text in source, f"{function.__qualname__} does not have {text!r}"
            source = source.replace(text, substitute)
        exec(source, function.__globals__, scope)
        intact, function.__code__ = function.__code__, scope[name].__code__  # also where tables hold the function
        try:
            yield
        finally:
            function.__code__ = intact


def caught(mutant: Mutant, seeds: Iterable[int]) -> int | None:
    """Return the first of these seeds whose world violates a rule. A mere exception does not count."""
    with mutant.apply():
        for seed in seeds:
            failure = run(seed).failure if mutant.theme in (None, theme_of(seed)) else None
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
        "torn",
    ),
    Mutant(
        1,
        "recovered unsynced",
        "a start serves groups that the last process did not sync",
        (WriteAheadJournal, "recover", "self.sync()", "self.synced = self._previous"),
        "faults",
    ),
    Mutant(
        2,
        "segment unsynced",
        "the state store names blocks that are not synced",
        (SegmentFiles, "_append", "readahead=False", "readahead=False, sync=False"),
    ),
    Mutant(
        2,
        "length unsynced",
        "the state store names a length of a segment, with last pages that LMDB did not write, that is not synced",
        (SegmentFiles, "_append", "_system.sync_data(descriptor)", "pass"),
    ),
    Mutant(
        2,
        "folder unsynced",
        "the state store names a file whose name is not synced",
        (SegmentFiles, "append", "sync_directory(self.path)", "pass"),
    ),
    Mutant(
        2,
        "state unsynced",
        "commits of the state store are not synced",
        (env, "_open", "writemap=False", "writemap=False, sync=False"),
    ),
    Mutant(
        2,
        "freed before the commit",
        "groups are freed before the commit that makes them needless, which may fail",
        (
            StateStoreTransaction,
            "commit",
            "with store.snapshots.pub",
            "store.journal.release(cursor)\n    with store.snapshots.pub",
        ),
        "faults",
    ),
    Mutant(
        2,
        "journal freed early",
        "a commit frees groups that another log's memtable needs",
        (StateStoreTransaction, "commit", "journal.cursor(needed)", "journal.cursor(needed + 1)"),
    ),
    Mutant(
        2,
        "checkpoint includes too much",
        "a checkpoint says that it has the groups that were written while it ran",
        (Checkpointer, "_apply", "move.memtable.stored, running.group)", "move.memtable.stored, running.group + 1)"),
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
        (WriteAheadJournal, "recover", "max(self._previous, cursor.last)", "self._previous"),
        "faults",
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
        (Checkpointer, "_is_valid", "store.memtables.get(data) is not running.memtable", "False"),
        "races",
    ),
    Mutant(
        4,
        "late move counts",
        "blocks are moved although they were cut, trimmed or compacted meanwhile",
        (Checkpointer, "_is_valid", "body == pack_block(block)", "True"),
        "outrun",
    ),
    Mutant(
        4,
        "expired producer replayed",
        "a producer is forgotten in the state store, and stays in the journal",
        (WriteGroup, "_expire_producers", "self._to_state_store(local)", "pass"),
        "expiry",
    ),
    Mutant(
        5,
        "torn group replayed",
        "the CRC of a group is not checked",
        (
            WriteAheadJournal,
            "_read",
            "content, position + SALT_BYTES)[0] !=",
            "content, position + SALT_BYTES)[0] == -1 -",
        ),
        "faults",
    ),
    Mutant(
        5,
        "foreign group replayed",
        "the salt of a group is not checked",
        (WriteAheadJournal, "_read", "not content.startswith(self._salt, position)", "False"),
        "offline",
    ),
    Mutant(
        5,
        "strays stay",
        "a group behind a torn one is left, and later passes for a successor",
        (WriteAheadJournal, "recover", "self._file.write(position, bytes(ALIGN))", "pass"),
        "torn",
    ),
    Mutant(
        5,
        "damage taken for the end",
        "later groups do not show that a missing one was synced",
        (WriteAheadJournal, "recover", ", *witnesses)", ")"),
        "offline",
    ),
    Mutant(
        5,
        "note ignored",
        "a damaged last group is cut although the lock file says that it was synced",
        (WriteAheadJournal, "recover", "max(noted, ", "max(0, "),
        "offline",
    ),
    Mutant(
        5,
        "group noted before its sync",
        "the lock file says that a group is synced before it is",
        (Committer, "sync", "journal.sync()", "self._store.environment.note_synced(journal.last); journal.sync()"),
        "torn",
    ),
    Mutant(
        5,
        "commit noted too soon",
        "the lock file names a commit of the state store that is yet to come",
        (StoreEnvironment, "after_commit", "self.commit_number()", "self.commit_number() + 1"),
    ),
    Mutant(
        6,
        "unlinked while named",
        "a file is removed before the commit that stops naming it",
        (
            StateStoreTransaction,
            "commit",
            "self.blocks.flush()",
            (
                "self.blocks.flush(); "
                "[store.environment.segments.remove(key[1]) for key, r in self.blocks.changed.items() if not r.live]"
            ),
        ),
        "faults",
    ),
    Mutant(
        6,
        "unnamed files stay",
        "a start leaves the files that are not named",
        (Store, "_recover", "for segment in unnamed]", "for segment in ()]"),
        "faults",
    ),
    Mutant(
        6,
        "short file accepted",
        "a start does not look at the lengths of segments",
        (store, "check_files", ">= row.file_bytes", ">= 0"),
        "offline",
    ),
    Mutant(
        6,
        "removed file is damage",
        "a reader whose segment was removed meanwhile does not begin again",
        (LiveLogSnapshotSource, "_is_named", "is not None", "is None"),
        "races",
    ),
    Mutant(
        6,
        "holes in named batches",
        "the legacy file loses batches that the state store still names",
        (LegacyMigrationScheduler, "_step", "blocks_in(rows, data, LEGACY)", "list(blocks_in(rows, data, LEGACY))[1:]"),
        "migration",
    ),
    Mutant(
        6,
        "legacy file unlinked while named",
        "the legacy file is removed while one log has batches in it",
        (Checkpointer, "remove_files", "not table.legacy", "len(table.legacy) < 2"),
        "migration",
    ),
    Mutant(
        6,
        "hole is damage",
        "a reader whose batch became a hole meanwhile does not begin again",
        (LiveLogSnapshotSource, "_is_named", "isinstance(error, UnreadableBatchError)", "False"),
        "migration",
    ),
    Mutant(
        7,
        "appended to after a dropped move",
        "a segment is used again that has rows beyond its noted end",
        (Checkpointer, "_target", "self._targets.pop(", "self._targets.get("),
        "outrun",
    ),
    Mutant(
        7,
        "deleted records stay",
        "a segment with deleted records is never rewritten",
        (BlockIndexWriter, "note_deleted", "due_ms < found.due_ms", "False"),
    ),
    Mutant(
        8,
        "unwritten cache replayed",
        "after a failed sync, a start builds on groups that only the cache has",
        (StoreJournalFile, "read", "_system.drop_cached(file.fileno())", "pass"),
        "failed sync",
    ),
    Mutant(
        8,
        "failed sync ignored",
        "the process goes on after a failed sync of the journal",
        (StoreJournalFile, "sync", "raise CommitFailedError(", "return  # "),
        "failed sync",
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
        (WriteAheadJournal, "_reaches", "self.capacity", "(1 << 30)"),
    ),
    Mutant(
        9,
        "readers wait for commits",
        "a reader waits while the state store is synced",
        (LiveLogSnapshotSource, "_begin", "(not unpublished or txn.id() < unpublished)", "not unpublished"),
    ),
    Mutant(
        "format",
        "format unsynced",
        "formatting returns before the name of the state store is synced",
        (store, "format_directory", "sync_directory(path)", "pass"),
    ),
    Mutant(
        "format",
        "parent unsynced",
        "formatting returns before the name of the store's folder is synced",
        (store, "format_directory", "sync_directory(path.parent)", "pass"),
    ),
    Mutant(
        "format",
        "new state unsynced",
        "a new state store gets its name before it is synced",
        (directory, "_write_state", "environment.sync(True)", "pass", "**options)", "sync=False, **options)"),
    ),
    Mutant(
        "format",
        "new files unsynced",
        "the state store gets its name before those of journal and segments are synced",
        (directory, "_prepare", "sync_directory(path)", "pass"),
        "migration",
    ),
    Mutant(
        "format",
        "unsynced name used",
        "a start builds on a state store whose name a process did not live to sync",
        (directory, "_undo_migration", "sync_directory(path)", "pass"),
    ),
    Mutant(
        "migration",
        "old store unsynced",
        "the old store becomes the legacy file before it is synced",
        (env, "migrate", "_finish_writing(old)", "pass"),
        "migration",
    ),
    Mutant(
        "migration",
        "holes before the sync",
        "on a full disk, the old store gives up its free pages before its last commit is synced",
        (directory, "_prepare_migration", "_finish_writing(old)", "pass"),
        "migration",
    ),
    Mutant(
        "migration",
        "new numbers unsynced",
        "the new state store gets its name before its renumbered meta pages are synced",
        (env, "migrate", "_system.sync_file(file.fileno())", "pass"),
        "migration",
    ),
    Mutant(
        "migration",
        "renames unordered",
        "the new state store may take the name before the old store has another",
        (env, "migrate", "LEGACY_FILE)\n        sync_directory(path)", "LEGACY_FILE)"),
        "renames",
    ),
    Mutant(
        "migration",
        "new name unsynced",
        "the new state store is used before its name is synced",
        (env, "migrate", "rename(path / DATA_FILE)\n        sync_directory(path)", "rename(path / DATA_FILE)"),
        "migration",
    ),
    Mutant(
        "migration",
        "not undone",
        "a start after half a migration does not give the old store its name back",
        (env, "lock_directory", "_undo_migration(path)", "pass"),
        "migration",
    ),
    Mutant(
        "migration",
        "undoing unsynced",
        "a migration begins again before the old store has its name back durably",
        (directory, "_undo_migration", "sync_directory(path)", "pass"),
        "renames",
    ),
    Mutant(
        "copy",
        "copy unsynced",
        "`compact-store` puts a copy in the state store's place before it is synced",
        (copying, "_copy", "_system.sync_file(descriptor)", "pass"),
        "offline",
    ),
    Mutant(
        "copy",
        "copy noted too soon",
        "the lock file names the copy's commit before the copy's name is synced",
        (StoreEnvironment, "replace_data_file", "sync_directory(self.path)", "pass"),
        "renames",
    ),
]
