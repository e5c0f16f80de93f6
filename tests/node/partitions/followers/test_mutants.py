"""The tests of rules 84 to 92 find each deliberate bug in their rule."""

import pytest

from penstock.storage import StorageError
from tests.node.partitions.followers import test_rules
from tests.node.partitions.followers.mutants import CHANGES


@pytest.mark.parametrize("name", CHANGES)
async def test_a_mutant_is_found(name: str) -> None:
    change = CHANGES[name]
    tests = [test for called, test in vars(test_rules).items() if called.startswith(f"test_rule_{change.rule}_")]

    async def run_all() -> None:
        for test in tests:
            await test()

    with change.applied(), pytest.raises((AssertionError, StorageError)):
        await run_all()
