"""The files of this folder share a real node."""

from tests.cluster.one_node import node  # noqa: F401 - a fixture
