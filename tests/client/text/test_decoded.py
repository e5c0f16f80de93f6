"""What `consume --decode` makes of values that JSON or Protobuf would not show."""

import math

import pytest
from google.type.date_pb2 import Date

from penstock.client.text.formatters import plain

pytestmark = pytest.mark.long


def test_numbers_that_json_lacks_are_texts() -> None:
    assert plain({"a": [math.nan, math.inf, -math.inf, 0.5]}) == {"a": ["NaN", "Infinity", "-Infinity", 0.5]}


def test_fields_with_their_default_are_shown_on_request() -> None:
    assert plain(Date(year=2026)) == {"year": 2026}
    assert plain(Date(year=2026), defaults=True) == {"year": 2026, "month": 0, "day": 0}
