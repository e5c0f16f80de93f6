"""`make record-release`: record what a released commit offers, and data and a backup that its nodes wrote.

`python -m tests.released.record CHECKOUT` runs with the virtual environment of this repository and the Penstock of the
checkout. It adds a folder and a line (releases.py), by which the tests here take the release up. A checkout is refused
if it has changes, or lacks something that a release since 0.22 has offered.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import fields
from importlib import import_module
from pathlib import Path
from typing import Any

from tests.released.releases import LIST, PROMISED, RECORDED, RELEASES, read, read_messages

NODE_SETTINGS = """\
node_id = 1
data_dir = "data"
rack = "a"
machine = "m"
durability = "commit"
log_level = "info"
log_format = "json"
grpc_library = "grpcio"
[listen]
client = "127.0.0.1:9092"
peer = "127.0.0.1:9093"
kafka = "127.0.0.1:9094"
schemas = "127.0.0.1:8081"
metrics = "127.0.0.1:9100"
console = "127.0.0.1:8080"
[advertise]
client = "127.0.0.1:9092"
peer = "127.0.0.1:9093"
kafka = "127.0.0.1:9094"
console = "127.0.0.1:8080"
[voters]
1 = "127.0.0.1:9093"
[peer_override]
2 = "127.0.0.1:9095"
[kafka]
auto_create_topics = true
read_from_followers = true
[listeners.outside.listen]
client = "127.0.0.1:19092"
kafka = "127.0.0.1:19094"
[listeners.outside.advertise]
client = "127.0.0.1:19092"
kafka = "127.0.0.1:19094"
[topic_defaults]
partitions = 6
replication_factor = 3
min_insync_replicas = 2
retention_ms = 604800000
retention_bytes = 1000000000
max_batch_bytes = 1048576
[tier]
location = "s3://backups/main"
[security]
allow_insecure_listen = false
access_control = "on"
require_login = true
administrators = ["alice"]
certificate_names = ["RULE:^CN=([^,]+),OU=Sales,.*$/$1/L", "DEFAULT"]
sasl_mechanisms = ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"]
audit_log = "audit.log"
[security.jwt]
keys = "provider-keys.json"
issuer = "https://login.example.com"
audience = "penstock"
user_claim = "sub"
user_prefix = "sso:"
[security.tls]
certificate = "node.pem"
key = "node-key.pem"
client_ca = "ca.pem"
client_certificates = "required"
plaintext = false
[security.peer_tls]
certificate = "peer.pem"
key = "peer-key.pem"
ca = "ca.pem"
names = ["peer"]
mode = "required"
[limits]
"""
"""Every setting of a node but the limits."""
DOCUMENTS = ("README.md", "docs/client.md", "docs/delivery.md")
NEEDS_MORE = ("PENSTOCK_BOOTSTRAP", "tls(")
"""Examples with these words do not run by themselves: they are modules of a web server, or need certificates."""


class RefusedError(Exception):
    """The checkout cannot be recorded; the message says why."""


def missing(release: str) -> list[str]:
    """Say what of a release's record the imported Penstock does not offer."""
    from tests.released import command_lines, messages, python_api  # noqa: PLC0415  they import Penstock

    return [
        *python_api.missing_imports(read(release, "imports.json")),
        *python_api.missing_api(read(release, "api.json")),
        *command_lines.missing_commands(read(release, "commands.json")),
        *messages.missing_messages(read_messages(release)),
    ]


def record(checkout: Path, folder: Path) -> None:
    """Write to a folder what the imported Penstock offers, the examples of its documents, and its data."""
    from tests.released import command_lines, left_data, messages, python_api  # noqa: PLC0415  they import Penstock

    _record_settings(checkout, folder / "node.toml")
    (folder / "messages.binpb").write_bytes(messages.record_messages().SerializeToString())
    (folder / "programs.txt").write_text("".join(_examples(checkout)))
    written = {
        "api.json": python_api.record_api(checkout),
        "imports.json": python_api.record_imports(),
        "commands.json": command_lines.record_commands(),
        "data.json": left_data.leave(checkout, folder),
    }
    for name, found in written.items():
        (folder / name).write_text(json.dumps(found, indent=1) + "\n")


def unrecorded_settings(manual: str) -> list[str]:
    """Name the settings that the manual's first table has, and NODE_SETTINGS lacks."""
    cells = re.findall(r"^\| (`.*?) \|", manual.partition("`[limits]`")[0], re.MULTILINE)
    documented = {name.replace("NAME", "outside") for cell in cells for name in re.findall(r"`(\w[\w.]*)`", cell)}
    return sorted(documented - set(_keys(tomllib.loads(NODE_SETTINGS))))


def _keys(table: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    for key, value in table.items():
        yield prefix + key
        if isinstance(value, dict):
            yield from _keys(value, f"{prefix}{key}.")


def _record_settings(checkout: Path, file: Path) -> None:
    if lacking := unrecorded_settings((checkout / "docs/operations/configuration.md").read_text()):
        raise RefusedError(f"add these settings to NODE_SETTINGS in {__file__}: {', '.join(lacking)}")
    config = import_module("penstock.node.settings.config")
    file.write_text(NODE_SETTINGS)
    limits = fields(config.load(file).limits)
    file.write_text(NODE_SETTINGS + "".join(f"{each.name} = {each.default}\n" for each in limits))
    config.load(file)


def _examples(checkout: Path) -> Iterator[str]:
    for document in DOCUMENTS:
        blocks = re.findall(r"^```python\n.*?^```$", (checkout / document).read_text(), re.MULTILINE | re.DOTALL)
        for number, block in enumerate(blocks, start=1):
            if not any(word in block for word in NEEDS_MORE):
                yield f"## {document}, {number}\n\n{block}\n\n"


def commit_of(checkout: Path) -> str:
    """Return the commit that a checkout has, if it is one to record."""

    def git(*arguments: str) -> str:
        try:
            done = subprocess.run(["git", "-C", str(checkout), *arguments], capture_output=True, text=True, check=False)
        except OSError as error:
            raise RefusedError(f"git cannot be run: {error}") from error
        if done.returncode != 0:
            raise RefusedError(done.stderr.strip())
        return done.stdout.strip()

    commit = git("rev-parse", "HEAD")[:7]
    if commit in RELEASES:
        raise RefusedError(f"{commit} is recorded already")
    if git("--no-optional-locks", "status", "--porcelain", "--untracked-files=no", "--", ":!tests"):
        raise RefusedError(f"{checkout} has changes that are not committed")
    return commit


def add_release(checkout: Path) -> Path:
    """Record a checkout, wholly or not at all. Returns the record's folder."""
    commit = commit_of(checkout)
    sys.path.insert(0, str(checkout))  # before Penstock is imported
    if Path(import_module("penstock").__file__ or "").parents[1] != checkout:
        raise RefusedError(f"{checkout} has no package penstock")
    if lost := [f"{release}: {line}" for release in PROMISED for line in missing(release)]:
        raise RefusedError("\n".join(["this was offered before:", *lost]))
    with tempfile.TemporaryDirectory() as scratch:
        (folder := Path(scratch, commit)).mkdir()
        record(checkout, folder)
        shutil.copytree(folder, RECORDED / commit)
    LIST.write_text("".join(f"{release}\n" for release in (*RELEASES, commit)))
    return RECORDED / commit


def main() -> None:
    """Entry point."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m tests.released.record CHECKOUT")
    try:
        print(f"recorded in {add_release(Path(sys.argv[1]).resolve())}")
    except RefusedError as error:
        sys.exit(f"not recorded: {error}")


if __name__ == "__main__":
    main()
