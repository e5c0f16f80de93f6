"""What commands change in their process is put back after each test."""

import csv
from collections.abc import Iterator

import pytest

from tests.client.conftest import cluster, served  # noqa: F401 - fixtures


@pytest.fixture(autouse=True)
def _csv_limit() -> Iterator[None]:
    """Reading CSV sets a limit that counts for the whole process."""
    before = csv.field_size_limit()
    yield
    csv.field_size_limit(before)
