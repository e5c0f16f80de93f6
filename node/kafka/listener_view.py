"""The metadata as it appears to the Kafka clients of one listener (ADR 71). Pure."""

from collections.abc import Mapping
from dataclasses import replace

from penstock.raft.metadata.image import MetadataImage, NodeInfo


class ListenerView:
    """A view in which each node's `kafka_address` is that of one listener, or None if the node lacks it."""

    def __init__(self, name: str = "") -> None:
        self.name = name
        """The listener's name, which is empty for the main listener."""
        self._source: Mapping[int, NodeInfo] = {}
        self._nodes: Mapping[int, NodeInfo] = {}

    def of(self, image: MetadataImage) -> MetadataImage:
        """Return the image for these clients. Its `nodes` is the same object until they change: caches rely on it."""
        if not self.name:
            return image
        if image.nodes is not self._source:
            self._source = image.nodes
            self._nodes = {
                node_id: replace(node, kafka_address=node.listener(self.name).kafka)
                for node_id, node in image.nodes.items()
            }
        return replace(image, nodes=self._nodes)


MAIN_LISTENER = ListenerView()
