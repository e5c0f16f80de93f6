"""Starts the node of a container, and says whether it is healthy.

`/etc/penstock/node.toml` is the node's configuration. In it `${NAME}` stands for the environment variable NAME, so all
nodes can share one file, and `${NAME+9000}` for its numeric value plus 9000. This program fills them in and then
replaces itself with `penstockd`, so that the node gets all signals.

An empty disk is formatted only if PENSTOCK_CLUSTER_ID is set, and then to join the existing cluster. With the time
PENSTOCK_NEW_CLUSTER_UNTIL, the node first asks the voters and the nodes in PENSTOCK_NON_VOTERS (`ID=HOST:PORT,...`).
It joins as soon as one of them runs. The voters found a new cluster only before that time, and only if all nodes answer
that they have never run. With PENSTOCK_ADMINISTRATOR, node 1 of a new cluster makes this user its administrator. Its
token is the one in PENSTOCK_ADMINISTRATOR_TOKEN_FILE, or else a new one, which is printed.

    container.py start             the command of the image
    container.py health [PATH]     exit code 0 if the node answers 200 at this path of `listen.metrics`
    container.py mirror [OPTION]…  `penstock mirror run`, which stays idle once a later one has taken over
"""

import os
import re
import signal
import ssl
import subprocess
import sys
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from penstock.node.founding.decision import Stage
from penstock.protocol.address import Address
from penstock.protocol.text_files import FileError, read_text, read_toml
lazy from penstock import cli
lazy from penstock.cli.mirror.mirror import EXIT_REPLACED
lazy from penstock.node.founding import disk, waiting

TEMPLATE = Path("/etc/penstock/node.toml")
FOLDER = Path("/run/penstock")
"""The folder for the configuration with its variables filled in. Nothing in it needs to survive a restart."""
VARIABLE = re.compile(r"\$\{(\w+)(?:\+([0-9]+))?\}")
HEALTH_TIMEOUT_S = 5
THIS_MACHINE = {"0.0.0.0": "127.0.0.1", "::": "127.0.0.1"}  # noqa: S104  nothing listens here
"""Where to connect to a node that listens on all addresses."""


class SetupError(Exception):
    """The container is not set up correctly. The message says what to do."""


def complete(template: str, environment: Mapping[str, str]) -> str:
    """Return the configuration with each `${NAME}` replaced. Raises SetupError if a variable is missing."""
    missing = sorted({name for name, _ in VARIABLE.findall(template) if name not in environment})
    if missing:
        raise SetupError(f"the configuration needs the environment variables {', '.join(missing)}")
    return VARIABLE.sub(lambda match: _value(match, environment[match[1]]), template)


def _value(variable: re.Match[str], text: str) -> str:
    if variable[2] is None:
        return text
    if not text.isdecimal():
        raise SetupError(f"{variable[0]} needs a number, but {variable[1]} is {text!r}")
    return str(int(text) + int(variable[2]))


def founds_cluster(until: str, now: datetime) -> bool:
    """Whether a new cluster is still expected. `until` is a time as in RFC 3339."""
    try:
        end = datetime.fromisoformat(until)
    except ValueError as error:
        raise SetupError(f"PENSTOCK_NEW_CLUSTER_UNTIL is {until!r}, not a time like 2026-01-31T12:00:00Z") from error
    if end.tzinfo is None:
        raise SetupError(f"PENSTOCK_NEW_CLUSTER_UNTIL is {until!r}, without a time zone; add a Z for UTC")
    return now < end


def format_command(node_id: int, environment: Mapping[str, str], is_founder: bool, data_dir: Path) -> list[str]:
    """Return the command that formats a data directory for the node."""
    command = ["penstockd", "format", "--data-dir", str(data_dir), "--node-id", str(node_id)]
    command += ["--cluster-id", environment["PENSTOCK_CLUSTER_ID"], "--new-cluster" if is_founder else "--join"]
    if is_founder and node_id == 1 and (administrator := environment.get("PENSTOCK_ADMINISTRATOR")):
        command += ["--administrator", administrator]
        if token_file := environment.get("PENSTOCK_ADMINISTRATOR_TOKEN_FILE"):
            command += ["--token-file", token_file]
    return command


def non_voters(text: str) -> dict[int, Address]:
    """Return the addresses in PENSTOCK_NON_VOTERS by node id. Raises SetupError."""
    try:
        pairs = [entry.split("=") for entry in text.split(",") if entry]
        return {int(node_id): Address.parse(address) for node_id, address in pairs}
    except ValueError as error:
        raise SetupError(f"PENSTOCK_NON_VOTERS is {text!r}, not a list like 4=node4:9093,5=node5:9093") from error


def prepare_disk(path: Path) -> None:
    """Format the disk of the node with this configuration, unless it has data. This may wait for the other nodes."""
    settings, until = read_toml(path), os.environ.get("PENSTOCK_NEW_CLUSTER_UNTIL", "")
    data_dir = Path(settings["data_dir"])

    def format_folder(is_founder: bool, folder: Path) -> None:
        command = format_command(settings["node_id"], os.environ, is_founder, folder)
        subprocess.run(command, check=True)  # noqa: S603  the node's own program

    def is_new() -> bool:
        return founds_cluster(until, datetime.now(UTC))

    stage = disk.stage_of(data_dir)
    if stage is not Stage.STARTED and until:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # a container's first process ignores it by default
        others = non_voters(os.environ.get("PENSTOCK_NON_VOTERS", ""))
        try:
            waiting.format_with_peers(path, os.environ["PENSTOCK_CLUSTER_ID"], others, is_new, format_folder)
        except waiting.CannotAskError as error:
            raise SetupError(str(error)) from error
    elif stage is Stage.EMPTY:
        disk.format_aside(data_dir, partial(format_folder, False))  # noqa: FBT003  it is no founder
    disk.put_in_place(data_dir)


def start(template: Path, folder: Path) -> None:
    """Replace this process with the node. It never returns, but may raise."""
    text = complete(read_text(template), os.environ)
    config, part = folder / "node.toml", folder / "node.toml.part"
    part.write_text(text)
    part.replace(config)  # a health check may read it at any time
    if os.environ.get("PENSTOCK_CLUSTER_ID"):
        os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
        prepare_disk(config)
    os.execvp("penstockd", ["penstockd", "start", "--config", str(config)])  # noqa: S606, S607  the image's PATH


def address_to_ask(listen: str) -> tuple[str, int]:
    """Return the host and port at which a listener is reached from here. An IPv6 host is in brackets in `listen`."""
    host, _, port = listen.rpartition(":")
    host = host.strip("[]")
    return THIS_MACHINE.get(host, host), int(port)


def is_healthy(folder: Path, path: str) -> bool:
    """Ask the node on its port for metrics. Its certificate is not checked, as it may be for other names."""
    if not (folder / "node.toml").exists():
        return False  # the container has just started
    config = read_toml(folder / "node.toml")
    host, port = address_to_ask(config["listen"]["metrics"])
    connection = HTTPConnection(host, port, timeout=HEALTH_TIMEOUT_S)
    if config.get("security", {}).get("tls"):
        context = ssl.create_default_context()
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        connection = HTTPSConnection(host, port, timeout=HEALTH_TIMEOUT_S, context=context)
    try:
        connection.request("GET", path)
        return connection.getresponse().status == HTTPStatus.OK
    except OSError, HTTPException:
        return False
    finally:
        connection.close()


def mirror(options: list[str]) -> int:
    """Run a mirror, and idle once it is replaced.

    If it exited, Kubernetes would restart it and it would retake the topics.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # a container's first process ignores SIGTERM by default
    code = cli.run(["mirror", "run", *options])
    if code == EXIT_REPLACED:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))  # its event loop has removed the handler
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        print("container: doing nothing. Restart this container to take the topics back", file=sys.stderr, flush=True)
        while True:
            signal.pause()
    return code


def main(arguments: list[str]) -> int:
    """Run a command, and return its exit code."""
    match arguments:
        case ["start"]:
            try:
                start(TEMPLATE, FOLDER)
            except (SetupError, OSError, KeyError, FileError) as error:
                problem = error.problem if isinstance(error, FileError) else error
                print(f"container: {TEMPLATE}: {problem}", file=sys.stderr)
                return 2
            except subprocess.CalledProcessError as error:
                return error.returncode
        case ["mirror", *options]:
            os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
            return mirror(options)
        case ["health", *path]:
            return 0 if is_healthy(FOLDER, path[0] if path else "/health/live") else 1
    print(__doc__, file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
