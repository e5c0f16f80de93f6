"""These tests run on asyncio's event loop, which must pause a writer as that of a node, uvloop, does."""

import sys
from asyncio.selector_events import _SelectorSocketTransport

import pytest


@pytest.fixture(autouse=True)
def _writelines_pauses(monkeypatch):
    """In Python 3.12 before 3.12.9 and 3.13 before 3.13.2, `writelines` never calls `pause_writing`."""
    if (3, 12) <= sys.version_info < (3, 12, 9) or (3, 13) <= sys.version_info < (3, 13, 2):
        writelines = _SelectorSocketTransport.writelines

        def pausing(transport, pieces):
            writelines(transport, pieces)
            transport._maybe_pause_protocol()

        monkeypatch.setattr(_SelectorSocketTransport, "writelines", pausing)
