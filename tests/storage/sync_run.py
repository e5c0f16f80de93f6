"""A program whose syncs are counted, or fail. It needs the failing disk of the chaos suite loaded.

python -m tests.storage.sync_run count|fail DURABILITY FOLDER

Prints one JSON value. `count`: the syncs of each step. `fail`: each sync fails in turn; the error that followed.
"""

import contextlib
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path

from penstock.chaos.shims.faulty_disk import FOREVER, VARIABLE, FaultyDisk
from penstock.storage import CommitFailedError, Committer, Store, Truncate
from tests.storage.integrity import check_integrity
from tests.storage.support import append, batch, done, formatted, new_log, new_store, options, settle

SENT = [batch(at, value=bytes([at]) * 100_000) for at in range(3)]


def steps(store: Store) -> dict[str, Callable[[], object]]:
    return {
        "create": lambda: new_log(store),
        "append": lambda: append(store, store.logs()[0], SENT[0]),
        "sync": Committer(store).sync,
        "new segment": lambda: settle(store),
        "another append": lambda: append(store, store.logs()[0], *SENT[1:]),
        "same segment": lambda: settle(store),
        "truncate": lambda: done(store, Truncate(store.logs()[0], 0, 2)),
    }


def count(disk: FaultyDisk, durability: str, folder: Path) -> dict[str, int]:
    def syncs_of(step: Callable[[], object]) -> int:
        before = disk.counts().calls
        step()
        return disk.counts().calls - before

    disk.fail(after=FOREVER)  # synchronous writes are looked at only during a fault
    counts = {"format": syncs_of(lambda: formatted(folder))}
    with contextlib.closing(Store.open(folder, options(durability=durability, ballast_bytes=0))) as store:
        return counts | {name: syncs_of(step) for name, step in steps(store).items()}


def fail(disk: FaultyDisk, durability: str, folder: Path) -> list[str]:
    errors: list[str] = []
    while True:
        path, failed = folder / str(len(errors)), disk.counts().failed
        with contextlib.closing(new_store(path, durability=durability, ballast_bytes=0)) as store:
            disk.fail(1, after=len(errors))
            try:
                for step in steps(store).values():
                    step()
            except CommitFailedError as error:
                errors.append(str(error).replace(str(path), "STORE"))
            else:
                assert disk.counts().failed == failed, f"sync {len(errors)} failed, and the store went on"
                return errors
            acknowledged = sum(log.state.log_end_offset for log in store.logs())
        with contextlib.closing(Store.open(path, options(ballast_bytes=0))) as store:
            check_integrity(store)
            found = [each for log in store.logs() for each in log.read(0, log.state.log_end_offset, 2**30)]
            assert found == SENT[: max(len(found), min(acknowledged, 2))]


if __name__ == "__main__":
    action = {"count": count, "fail": fail}[sys.argv[1]]
    print(json.dumps(action(FaultyDisk(Path(os.environ[VARIABLE])), sys.argv[2], Path(sys.argv[3]))))
