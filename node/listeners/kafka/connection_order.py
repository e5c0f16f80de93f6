"""Tells a late request from a present one by the connection on which it has come. Pure."""


class StaleConnectionFence:
    """A fence against requests from a member's older connections. Connections have rising numbers."""

    def __init__(self) -> None:
        self._present = 0

    def admits(self, connection_id: int) -> bool:
        """Take a request. Return False if the member has a newer connection: then the request is void."""
        if connection_id < self._present:
            return False
        self._present = connection_id
        return True
