"""The exceptions raised when a backup is made, read or restored. An "object" is a file in the backup's object store."""

MISSING = "it is missing"
"""The problem of an object that the store does not have."""
NAMED = 5
"""An error message names at most this many ranges of offsets, topics or groups."""


class BackupError(Exception):
    """A backup cannot be made, read or restored. The message says what to do."""


class UnsavedLogError(BackupError):
    """One partition cannot be saved. The backup goes on with the others."""


class ObjectError(BackupError):
    """One object cannot be read."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(f"{name}: {problem}")
        self.name = name
        self.problem = problem


class DamagedObjectError(ObjectError):
    """An object is missing or does not have the content that it should have."""


class ArchivedObjectError(DamagedObjectError):
    """An object is listed, but a lifecycle rule of its bucket has archived it, so it cannot be read at once."""

    def __init__(self, name: str) -> None:
        super().__init__(name, "it is archived (InvalidObjectState): have the store restore it first")


class DiskReadError(DamagedObjectError):
    """A folder's file system fails to read a file. A disk may have lost it, or a mount may have timed out."""

    def __init__(self, name: str) -> None:
        super().__init__(name, "the disk cannot read it")


class UnreadableObjectError(ObjectError):
    """The store fails to return an object, although it returns others. Its content may be intact."""

    def __init__(self, name: str, cause: BackupError) -> None:
        super().__init__(name, f"the store returns other objects, but not this one: {cause}")


def may_be_intact(error: ObjectError) -> bool:
    """Return whether the store may return an object later, so that nothing may be given up for it."""
    return isinstance(error, ArchivedObjectError | DiskReadError | UnreadableObjectError)


class suppress_lost:  # noqa: N801  named as `contextlib.suppress` is
    """Suppress the error for an object that is missing or damaged, but not for one that may be intact."""

    def __enter__(self) -> None:
        """Begin the block."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        """Return whether the block has ended with such an error."""
        return isinstance(error, DamagedObjectError) and not may_be_intact(error)
