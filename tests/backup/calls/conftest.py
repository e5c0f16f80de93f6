"""The fixture `cluster` is the stand-in that the client is tested with."""

from tests.client.conftest import cluster  # noqa: F401 - a fixture
