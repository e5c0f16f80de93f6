"""The errors of a mirror. Their messages are for the operator: they give the cause and the next step."""


class MirrorError(Exception):
    """The mirror cannot go on until the operator acts."""


class SourceUnavailableError(MirrorError):
    """The source did not answer, or could not. The same call may succeed later."""
