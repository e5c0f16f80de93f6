"""The errors of a mirror. Their messages are for the operator: they give the cause and the next step."""

from collections.abc import Sequence


class MirrorError(Exception):
    """The mirror cannot go on until the operator acts."""


class SourceUnavailableError(MirrorError):
    """The source did not answer, or answered with a temporary error. The same call may succeed later."""


class MirrorReplacedError(MirrorError):
    """A later process has taken over all topics. Starting this one again would take them back."""


class OtherClusterError(MirrorError):
    """Another cluster answers at the source's address."""


class SchemaConflictError(MirrorError):
    """A schema of the source cannot be copied, because the target has another one in its place."""


FINAL_ERRORS = (MirrorReplacedError, OtherClusterError, SchemaConflictError)
"""Only these errors end a mirror that has started. The cause of any other can be fixed while it runs."""


class PromotionRefusedError(MirrorError):
    """No topic was promoted, that is, made writable. `reasons` has a sentence for each obstacle."""

    def __init__(self, reasons: Sequence[str]) -> None:
        super().__init__("; ".join(reasons))
        self.reasons = tuple(reasons)
