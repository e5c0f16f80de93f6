"""What the checks of all simulated worlds raise."""


class Violation(AssertionError):  # noqa: N818  it is what a check finds, not an error of the check
    """An invariant does not hold. The text begins with the invariant's name or number."""

    @property
    def invariant(self) -> str:
        """The first word of the text, such as `I3`."""
        return str(self).partition(" ")[0]
