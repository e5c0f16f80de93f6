"""Deliberate bugs of the store's files, for real nodes. Only a loss of power shows them.

A sync that the store merely believes in is not here. The next start finds the damage, and the run is unknown.
"""

from collections.abc import Mapping
from functools import partial

from penstock.storage import Committer
from tests.chaos.broken_dropping import Bug, put

BUGS: Mapping[str, Bug] = {
    "journal only written": Bug("no group of the journal is synced", partial(put, Committer, "sync", lambda _: None)),
}
