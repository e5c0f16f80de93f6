"""Deliberate bugs in the store, for each of its rules (simulation.md). The worlds of the store must show each."""

from penstock.storage import conversion, copying, directory, env, store
from penstock.storage.block_index import BlockIndexWriter
from penstock.storage.checkpoints import Checkpointer
from penstock.storage.commit import Committer
from penstock.storage.conversion import _BatchConversion
from penstock.storage.env import StoreEnvironment
from penstock.storage.journal import WriteAheadJournal
from penstock.storage.journal_file import StoreJournalFile
from penstock.storage.segment_files import SegmentFiles
from penstock.storage.snapshots import LiveLogSnapshotSource
from penstock.storage.state_transaction import StateStoreTransaction
from penstock.storage.store import Store
from penstock.storage.write_group import WriteGroup
from tests.mutation import Edit, Mutant, violations
from tests.simulation.store.plan import theme_of
from tests.simulation.store.world import run


def _mutant(number, name, what, edit, theme=None, budget=4_000):
    """`number` is that of the rule, or names a step that has none. With a theme, only its worlds are tried."""

    def worlds(seed):
        return violations(run)(seed) if theme in (None, theme_of(seed)) else None

    return Mutant(name, f"store {number}", what, (edit,), worlds=worlds, budget=budget)


MUTANTS = [
    _mutant(
        1,
        "acknowledged unsynced",
        "at level commit, a group is acknowledged without a sync",
        Edit(Committer, "_perform", "self.sync()", "pass"),
    ),
    _mutant(
        1,
        "visible unsynced",
        "readers see a group before it is synced",
        Edit(Committer, "_perform", "self.sync()", "store.replace(group._logs); self.sync()"),
        "torn",
    ),
    _mutant(
        1,
        "recovered unsynced",
        "a start serves groups that the last process did not sync",
        Edit(WriteAheadJournal, "recover", "self.sync()", "self.synced = self._previous"),
        "faults",
    ),
    _mutant(
        2,
        "segment unsynced",
        "the state store names blocks that are not synced",
        Edit(SegmentFiles, "_append", "readahead=False", "readahead=False, sync=False"),
    ),
    _mutant(
        2,
        "length unsynced",
        "the state store names a length of a segment, with last pages that LMDB did not write, that is not synced",
        Edit(SegmentFiles, "_append", "_system.sync_data(descriptor)", "pass"),
    ),
    _mutant(
        2,
        "folder unsynced",
        "the state store names a file whose name is not synced",
        Edit(SegmentFiles, "append", "sync_directory(self.path)", "pass"),
    ),
    _mutant(
        2,
        "state unsynced",
        "commits of the state store are not synced",
        Edit(env, "_open", "writemap=False", "writemap=False, sync=False"),
    ),
    _mutant(
        2,
        "freed before the commit",
        "groups are freed before the commit that makes them needless, which may fail",
        Edit(
            StateStoreTransaction,
            "commit",
            "with store.snapshots.pub",
            "store.journal.release(cursor)\n    with store.snapshots.pub",
        ),
        "faults",
    ),
    _mutant(
        2,
        "journal freed early",
        "a commit frees groups that another log's memtable needs",
        Edit(StateStoreTransaction, "commit", "journal.cursor(needed)", "journal.cursor(needed + 1)"),
    ),
    _mutant(
        2,
        "checkpoint includes too much",
        "a checkpoint says that it has the groups that were written while it ran",
        Edit(
            Checkpointer, "_apply", "move.memtable.stored, running.group)", "move.memtable.stored, running.group + 1)"
        ),
    ),
    _mutant(
        3,
        "replayed twice",
        "a recovery performs the last group again that a log's row includes",
        Edit(store, "replay", "number > included.get(local, number)", "number >= included.get(local, number + 1)"),
    ),
    _mutant(
        3,
        "numbers given twice",
        "after a recovery, groups get numbers that rows of logs name already",
        Edit(WriteAheadJournal, "recover", "max(self._previous, cursor.last)", "self._previous"),
        "faults",
    ),
    _mutant(
        4,
        "replay after a direct write",
        "a write to the state store does not note which groups came before it",
        Edit(WriteGroup, "commit_state", "store.journal.last", "0"),
    ),
    _mutant(
        4,
        "late checkpoint counts",
        "a checkpoint is committed although its log was written to the state store meanwhile",
        Edit(Checkpointer, "_is_valid", "store.memtables.get(data) is not running.memtable", "False"),
        "races",
    ),
    _mutant(
        4,
        "late move counts",
        "blocks are moved although they were cut, trimmed or compacted meanwhile",
        Edit(Checkpointer, "_is_valid", "body == pack_block(block)", "True"),
        "outrun",
    ),
    _mutant(
        4,
        "expired producer replayed",
        "a producer is forgotten in the state store, and stays in the journal",
        Edit(WriteGroup, "_expire_producers", "self._to_state_store(local)", "pass"),
        "expiry",
    ),
    _mutant(
        5,
        "torn group replayed",
        "the CRC of a group is not checked",
        Edit(
            WriteAheadJournal,
            "_read",
            "content, position + SALT_BYTES)[0] !=",
            "content, position + SALT_BYTES)[0] == -1 -",
        ),
        "faults",
    ),
    _mutant(
        5,
        "foreign group replayed",
        "the salt of a group is not checked",
        Edit(WriteAheadJournal, "_read", "not content.startswith(self._salt, position)", "False"),
        "offline",
    ),
    _mutant(
        5,
        "strays stay",
        "a group behind a torn one is left, and later passes for a successor",
        Edit(WriteAheadJournal, "recover", "self._file.write(position, bytes(ALIGN))", "pass"),
        "torn",
    ),
    _mutant(
        5,
        "damage taken for the end",
        "later groups do not show that a missing one was synced",
        Edit(WriteAheadJournal, "recover", ", *synced_by_strays)", ")"),
        "offline",
    ),
    _mutant(
        5,
        "note ignored",
        "a damaged last group is cut although the lock file says that it was synced",
        Edit(WriteAheadJournal, "recover", "max(noted, ", "max(0, "),
        "offline",
    ),
    _mutant(
        5,
        "group noted before its sync",
        "the lock file says that a group is synced before it is",
        Edit(Committer, "sync", "journal.sync()", "self._store.environment.note_synced(journal.last); journal.sync()"),
        "torn",
    ),
    _mutant(
        5,
        "commit noted too soon",
        "the lock file names a commit of the state store that is yet to come",
        Edit(StoreEnvironment, "after_commit", "self.commit_number()", "self.commit_number() + 1"),
    ),
    _mutant(
        6,
        "unlinked while named",
        "a file is removed before the commit that stops naming it",
        Edit(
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
    _mutant(
        6,
        "unnamed files stay",
        "a start leaves the files that are not named",
        Edit(Store, "_recover", "for segment in unnamed]", "for segment in ()]"),
        "faults",
    ),
    _mutant(
        6,
        "short file accepted",
        "a start does not look at the lengths of segments",
        Edit(store, "check_files", ">= row.file_bytes", ">= 0"),
        "offline",
    ),
    _mutant(
        6,
        "removed file is damage",
        "a reader whose segment was removed meanwhile does not begin again",
        Edit(LiveLogSnapshotSource, "_is_named", "is not None", "is not None or True"),
        "races",
    ),
    _mutant(
        "migration",
        "holes before the commit",
        "the old file gives up batches before the state store names their new place",
        Edit(_BatchConversion, "_commit", "index.flush()", "index.flush(); self._release(moved); moved.clear()"),
        "migration",
    ),
    _mutant(
        "migration",
        "holes in named batches",
        "the old file loses batches that the state store still names",
        Edit(_BatchConversion, "_make_room", "self._space.release_unnamed()", "OldStoreSpace(pages).release_unnamed()"),
        "migration",
    ),
    _mutant(
        "migration",
        "old file removed too soon",
        "the old file is removed before the last portion is committed",
        Edit(_BatchConversion, "_run", "self._commit()", "self._file.unlink(); self._commit(); self._file.touch()"),
        "migration",
    ),
    _mutant(
        7,
        "appended to after a dropped move",
        "a segment is used again that has rows beyond its noted end",
        Edit(Checkpointer, "_target", "self._targets.pop(", "self._targets.get("),
        "outrun",
    ),
    _mutant(
        7,
        "deleted records stay",
        "a segment with deleted records is never rewritten",
        Edit(BlockIndexWriter, "note_deleted", "due_ms < found.due_ms", "False"),
    ),
    _mutant(
        8,
        "unwritten cache replayed",
        "after a failed sync, a start builds on groups that only the cache has",
        Edit(StoreJournalFile, "read", "_system.drop_cached(file.fileno())", "pass", times=2),
        "failed sync",
    ),
    _mutant(
        8,
        "failed sync ignored",
        "the process goes on after a failed sync of the journal",
        Edit(StoreJournalFile, "sync", "raise CommitFailedError(", "return  # "),
        "failed sync",
    ),
    _mutant(
        8,
        "full store appends",
        "appends go into the journal of a full store",
        Edit(Committer, "_attempt", "store.room.check(appended)", "pass"),
    ),
    _mutant(
        8,
        "full store deletes nothing",
        "a full store refuses all writes",
        Edit(Committer, "_attempt", "if appended and refused is None:", "if True:"),
    ),
    _mutant(
        9,
        "journal without limit",
        "the journal grows instead of letting appends wait",
        Edit(WriteAheadJournal, "_reaches", "self.capacity", "(1 << 30)", times=2),
    ),
    _mutant(
        9,
        "readers wait for commits",
        "a reader waits while the state store is synced",
        Edit(LiveLogSnapshotSource, "_begin", "(not unpublished or txn.id() < unpublished)", "not unpublished"),
    ),
    _mutant(
        "format",
        "format unsynced",
        "formatting returns before the name of the state store is synced",
        Edit(store, "format_directory", "sync_directory(path)", "pass"),
    ),
    _mutant(
        "format",
        "parent unsynced",
        "formatting returns before the name of the store's folder is synced",
        Edit(store, "format_directory", "sync_directory(path.parent)", "pass"),
    ),
    _mutant(
        "format",
        "new state unsynced",
        "a new state store gets its name before it is synced",
        Edit(directory, "_write_state", "environment.sync(True)", "pass", "**options)", "sync=False, **options)"),
    ),
    _mutant(
        "format",
        "new files unsynced",
        "the state store gets its name before those of journal and segments are synced",
        Edit(directory, "prepare_files", "sync_directory(path)", "pass"),
        "migration",
    ),
    _mutant(
        "format",
        "unsynced name used",
        "a start builds on a state store whose name a process did not live to sync",
        Edit(env, "lock_directory", "sync_directory(path)", "pass"),
    ),
    _mutant(
        "migration",
        "old store unsynced",
        "the old store becomes the legacy file before it is synced",
        Edit(conversion, "_convert_state", "_finish_writing(old)", "pass"),
        "migration",
    ),
    _mutant(
        "migration",
        "holes before the sync",
        "on a full disk, the old store gives up its free pages before its last commit is synced",
        Edit(conversion, "_prepare_state", "_finish_writing(old)", "pass"),
        "migration",
    ),
    _mutant(
        "migration",
        "new numbers unsynced",
        "the new state store gets its name before its renumbered meta pages are synced",
        Edit(conversion, "_convert_state", "_system.sync_file(new.fileno())", "pass"),
        "migration",
    ),
    _mutant(
        "migration",
        "renames unordered",
        "the new state store may take the name before the old store has another",
        Edit(conversion, "_convert_state", "LEGACY_FILE)\n    sync_directory(path)", "LEGACY_FILE)"),
        "renames",
    ),
    _mutant(
        "migration",
        "not undone",
        "a start after half a migration does not give the old store its name back",
        Edit(store, "convert", "_undo_renaming(path)", "pass"),
        "migration",
    ),
    _mutant(
        "migration",
        "undoing unsynced",
        "a migration begins again before the old store has its name back durably",
        Edit(conversion, "_undo_renaming", "sync_directory(path)", "pass"),
        "renames",
    ),
    _mutant(
        "copy",
        "copy unsynced",
        "`compact-store` puts a copy in the state store's place before it is synced",
        Edit(copying, "_copy", "_system.sync_file(descriptor)", "pass"),
        "offline",
    ),
    _mutant(
        "copy",
        "copy noted too soon",
        "the lock file names the copy's commit before the copy's name is synced",
        Edit(StoreEnvironment, "replace_data_file", "sync_directory(self.path)", "pass"),
        "renames",
    ),
]
