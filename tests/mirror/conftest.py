"""The fixture `cluster` is the stand-in that the client is tested with. Mirrors look often with `short_intervals`."""

from tests.client.conftest import cluster  # noqa: F401 - a fixture
from tests.mirror.sites import short_intervals  # noqa: F401 - a fixture
