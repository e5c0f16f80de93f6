"""Reads the cluster's metadata from the Raft journal of a stopped node, for the recovery commands. Writes nothing."""

from penstock.raft.errors import JournalError
from penstock.raft.journal import RaftJournal
from penstock.raft.machine import COMMAND
from penstock.raft.metadata import state
from penstock.raft.metadata.command import UnknownCommandError
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage
from penstock.raft.metadata.records import SnapshotError, decode_image
from penstock.raft.snapshot import SnapshotFrame


def read_metadata(journal: RaftJournal) -> MetadataImage:
    """Apply all entries, as the node would if it were elected. Raises JournalError if a newer version wrote them.

    The stored commit index is only a hint: later entries may have been committed, and clients may have acted on them.
    """
    try:
        image, applied = EMPTY_IMAGE, 0
        if journal.snapshot is not None:
            image, applied = decode_image(SnapshotFrame.decode(journal.snapshot).state), journal.snapshot.index
        for entry in journal[:]:
            # An entry's first byte is its type. Only those of type COMMAND change the metadata.
            if entry.index > applied and entry.command[:1] == COMMAND:
                image = state.apply(image, entry.index, entry.command[1:]).image
    except (SnapshotError, UnknownCommandError) as error:
        raise JournalError(str(error)) from error
    return image
