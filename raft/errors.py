"""The exceptions of the Raft layer and of its journal, a node's Raft log on disk. Callers inside the node get them."""


class SubmitRefused(Exception):  # noqa: N818  an outcome, not a fault
    """The command was not applied and never will be. It is safe to submit it again."""


class OutcomeUnknown(Exception):  # noqa: N818  an outcome, not a fault
    """The command may or may not be applied, now or later."""


class RaftError(Exception):
    """Consensus on this node cannot start or has stopped. The message says what to do."""


class InvariantViolation(RaftError):  # noqa: N818  the caller did nothing wrong
    """An invariant of consensus is broken. The node stops before it can do harm."""


class UnauditedLibraryError(RaftError):
    """The installed pysyncobj is not the version whose bugs RaftMachine fixes."""


class NodeIdTakenError(RaftError):
    """Another process is connected under this node id."""


class TwinError(NodeIdTakenError):
    """Another live, registered process has this node id, so this one must end."""


class JournalError(RaftError):
    """The journal cannot be used."""


class JournalNotFormattedError(JournalError):
    """The directory does not contain a journal."""


class JournalAlreadyFormattedError(JournalError):
    """A journal cannot be created here, because the directory is not empty."""


class ForeignJournalError(JournalError):
    """The journal belongs to another cluster or node."""


class NewerJournalFormatError(JournalError):
    """The journal was written by a newer version."""


class JournalLockedError(JournalError):
    """Another process has the journal open."""


class DamagedJournalError(JournalError):
    """The journal's content is not what was written."""


class OutdatedJournalError(JournalError):
    """The journal lacks entries that this node has acknowledged: it is an old copy."""


class JournalWriteError(JournalError):
    """A write could not be made durable. It is never retried; the node stops."""


REPAIR = (
    "if `penstock cluster health` shows that no other node is being repaired: move this node's data directory away, "
    "run `penstockd format --join --data-dir DIR --node-id ID --cluster-id CLUSTER` and start the node; it copies its "
    "data from its peers, and votes once it is admitted. Never --new-cluster: the node has voted, and would vote again"
)


def damaged(what: str) -> DamagedJournalError:
    """Return an error that names the damage and how to repair it."""
    return DamagedJournalError(f"the metadata journal is damaged: {what}; {REPAIR}")
