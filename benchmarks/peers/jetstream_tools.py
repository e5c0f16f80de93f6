"""The programs of the JetStream peer, built from Go modules into benchmarks/.cache/jetstream.

Versions are pinned here and in jetstream_client/go.mod.
"""

import subprocess
from pathlib import Path

from benchmarks.go_programs import Program, go

SERVER_VERSION = "v2.15.2"

CACHE = Path(__file__).parents[1] / ".cache" / "jetstream"
SERVER = CACHE / "nats-server"
CLIENT = CACHE / "jetstream_client"
CLIENT_SOURCE = Path(__file__).parent / "jetstream_client"


def prepare() -> None:
    """Build the programs if they are missing or of another version. Raises UnavailableError with reason and remedy."""
    if server_version() != SERVER_VERSION:
        package = f"github.com/nats-io/nats-server/v2@{SERVER_VERSION}"
        go(["install", "-trimpath", package], CACHE, SERVER, "the NATS server")
    Program("the JetStream client", CLIENT_SOURCE, CLIENT).build()


def server_version() -> str:
    """Return the version of the built server, for example 'v2.15.2', or '' if there is none."""
    if not SERVER.exists():
        return ""
    answer = subprocess.run([SERVER, "--version"], capture_output=True, text=True, check=False)  # noqa: S603 - built here
    return answer.stdout.strip().rpartition(" ")[2]
