"""Distinguishes late requests from current ones by the connection on which they arrive. Pure."""


class StaleConnectionFence:
    """A check that rejects requests from a group member's older connections. Later connections have higher ids."""

    def __init__(self) -> None:
        self._newest_id = 0

    def accepts(self, connection_id: int) -> bool:
        """Note a request's connection. Return False if the member has a newer one, which makes the request void."""
        if connection_id < self._newest_id:
            return False
        self._newest_id = connection_id
        return True
