"""The benchmark of the metadata's steps runs."""

import random

import pytest

from benchmarks.metadata.metadata_steps import large_image, steps

pytestmark = pytest.mark.nightly


async def test_each_step_has_a_time() -> None:
    found = dict(steps(large_image(5, 20, 3, random.Random(0))))
    assert "snapshot: after a fence" in found
    assert all(found.values())
