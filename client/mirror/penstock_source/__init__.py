"""Another Penstock cluster as the source of a mirror."""

from penstock.client.mirror.penstock_source.source import PenstockSource

__all__ = ["PenstockSource"]
