"""The revocations of tasks under one prefix."""

from penstock.client.celery.cluster import Cluster
from penstock.client.celery.messages import Payload


class Revocations:
    """One process's access to the revocations."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def close(self) -> None:
        """Close the clients."""

    def on_publish(self, exchange: str, payload: Payload) -> None:
        """Take note of a message before it is sent. Raises the client's errors."""
