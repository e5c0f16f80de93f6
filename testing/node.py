"""The child process of a LocalBroker. It formats a data directory and runs the node, in one interpreter to save time.

`python -m penstock.testing.node FOLDER`. The parent sends the cluster's id as the first line of standard input, once it
has written FOLDER/node.toml. Meanwhile this process loads its code. It writes a line to standard output when the node
serves. When standard input ends, the parent is gone, and this process removes the folder and ends.
"""

import os
import shutil
import sys
import threading
import time
from pathlib import Path
from typing import NoReturn

import grpc

import penstock.node.broker  # noqa: F401  main.start needs it: loaded while the other process prepares the settings
from penstock.client.local import security
from penstock.node.main import start
from penstock.node.settings.config import load
from penstock.protocol.health import serves
from penstock.raft.journal import RaftJournal
from penstock.storage import Store

POLL_S = 0.01


def _cluster_id(folder: Path) -> str:
    """Wait until the parent has written the settings, and return the cluster id that it sends."""
    line = b""
    while not line.endswith(b"\n"):
        chunk = os.read(0, 100)
        if not chunk:
            _end(folder)
        line += chunk
    return line.decode().strip()


def _end_with_parent(folder: Path) -> None:
    while os.read(0, 100):
        pass
    _end(folder)


def _end(folder: Path) -> NoReturn:
    shutil.rmtree(folder, ignore_errors=True)
    os._exit(0)


def _report(address: str, credentials: grpc.ChannelCredentials | None) -> None:
    while not serves(address, credentials):
        time.sleep(POLL_S)
    os.write(1, b"serving\n")


def main(folder: Path) -> None:
    """Format the data directory, and run the node until standard input ends."""
    cluster_id = _cluster_id(folder)
    threading.Thread(target=_end_with_parent, args=(folder,), daemon=True).start()
    config = load(folder / "node.toml")
    Store.format(config.store_dir, cluster_id=cluster_id, node_id=config.node_id)
    RaftJournal.format(config.raft_dir, cluster_id=cluster_id, node_id=config.node_id, founding=True)
    credentials = security.credentials(folder) if (folder / security.FOLDER).exists() else None
    threading.Thread(target=_report, args=(str(config.client_listen), credentials), daemon=True).start()
    start(folder / "node.toml")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
