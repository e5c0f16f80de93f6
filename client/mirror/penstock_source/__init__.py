"""Another Penstock cluster as the source of a mirror. It uses only calls that version 0.11 has."""

from penstock.client.mirror.penstock_source.source import PenstockSource

__all__ = ["PenstockSource"]
