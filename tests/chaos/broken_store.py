"""Deliberate bugs of the store's files, for real nodes. Only a loss of power or damage shows them.

A sync that the store merely believes in is not here. The next start finds the damage, and the run is unknown.
"""

from collections.abc import Mapping
from functools import partial

from penstock.node.partitions.repair.copier import RangeCopier, _Draft
from penstock.node.partitions.repair.gaps import empty_batches
from penstock.storage import Committer, StorageError
from tests.chaos.broken_dropping import Bug, put


async def _add_nothing(self: RangeCopier, draft: _Draft, start: int, end: int, *_: object, **__: object) -> int:
    return self._take(draft, list(empty_batches(self._log.epochs(), start, end)), draft.log.stage)


async def _refuse(*_: object) -> int:
    raise StorageError("not now")


BUGS: Mapping[str, Bug] = {
    "journal only written": Bug("no group of the journal is synced", partial(put, Committer, "sync", lambda _: None)),
    "repaired with nothing": Bug(
        "a repair writes empty batches", partial(put, RangeCopier, "_add_remote", _add_nothing)
    ),
    "never repaired": Bug("each repair fails", partial(put, RangeCopier, "repair", _refuse)),
}
