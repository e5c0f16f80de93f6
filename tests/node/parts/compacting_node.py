"""Runs penstockd with a fault while it checks the copy of its store.

python -m tests.node.parts.compacting_node hang|fail|damage start --config FILE
"""

import sys
import threading

from penstock.node.main import main
from penstock.storage import StorageError, Store, copying
from penstock.storage.layout import damaged

HANGS = "the copy was made and waits"


def meet(what: str) -> None:
    """Replaces the check of the copy."""
    if what == "hang":
        print(HANGS, file=sys.stderr, flush=True)
        threading.Event().wait()
    raise damaged("a test says so") if what == "damage" else StorageError("a test says so")


if __name__ == "__main__":
    word = sys.argv.pop(1)

    def check_state(store: Store) -> None:
        meet(word)

    assert copying.check_state  # the name that `copying` uses: another would replace nothing
    copying.check_state = check_state
    main()
