"""A pause of the node is one line in its log."""

import pytest

from penstock.node.coordinators.group.membership import dependencies


async def test_a_pause_is_told_once_however_many_notice_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO")
    told = dependencies.ProcessPauseLogger()
    for _ in range(3):
        told.tell(4_800)
    assert len(caplog.messages) == 1
    told._silent_until_s = 0.0
    told.tell(600)
    assert ["4800" in caplog.messages[0], "600" in caplog.messages[1]] == [True, True]
