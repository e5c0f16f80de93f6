"""Finds references that compiled code does not give back."""

import gc
import sys
from collections.abc import Callable

CALLS = 500


def check_for_leaks(call: Callable[[], object], *given: object) -> None:
    """Fail if many calls leave objects behind, or references to those that they were given."""
    call()
    gc.collect()
    blocks, references = sys.getallocatedblocks(), list(map(sys.getrefcount, given))
    for _ in range(CALLS):
        call()
    gc.collect()
    assert list(map(sys.getrefcount, given)) == references
    assert sys.getallocatedblocks() - blocks < CALLS // 2
