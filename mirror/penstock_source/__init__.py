"""Another Penstock cluster as the source of a mirror."""

from penstock.mirror.penstock_source.source import PenstockSource

__all__ = ["PenstockSource"]
