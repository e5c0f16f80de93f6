"""Errors of backups."""


class BackupError(Exception):
    """A backup cannot be made, read or restored. The message says what to do."""


class DamagedObjectError(BackupError):
    """An object is missing or does not have the content that it should have."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(f"{name}: {problem}")
        self.name = name
        self.problem = problem


class ArchivedObjectError(DamagedObjectError):
    """An object is listed, but a rule of its bucket has moved it to where it cannot be read at once."""

    def __init__(self, name: str) -> None:
        super().__init__(name, "it is archived (InvalidObjectState): have the store restore it first")
