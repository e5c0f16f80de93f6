"""Write `layouts.txt` anew from the pinned jar of Kafka's client, which Maven fetches: `make kafka-layouts`.

It has the messages that it had before, and those of the APIs that the arguments name, such as DescribeQuorum. Only
names, types, versions, defaults and tags are taken. Nothing else needs Maven or the jar, which is not kept.
"""

import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from penstock.node.kafka.schemas import layouts
from penstock.node.kafka.schemas.layouts import FieldSpec, MessageSpec, VersionRange, snake

VERSION = "4.4.0"
SHA256 = "1ab07317eb6633241392449d329dbdc5d9251e6ffc4926860f42dd966e88bdf9"
FETCH_TIMEOUT_S = 600
HEAD = f"# Generated from kafka-clients {VERSION} by `make kafka-layouts`: do not edit. layouts.py explains the form.\n"
_COPY = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy"


class ExtractionError(Exception):
    """The layouts cannot be made; the message says why."""


def fetch() -> bytes:
    """Return the jar of VERSION. Raises ExtractionError."""
    maven = shutil.which("mvn")
    if maven is None:
        raise ExtractionError("there is no mvn command to fetch Kafka's jar; install Maven (Debian: maven)")
    with tempfile.TemporaryDirectory() as folder:
        options = [f"-Dartifact=org.apache.kafka:kafka-clients:{VERSION}", f"-DoutputDirectory={folder}"]
        command = [maven, "--batch-mode", "--quiet", _COPY, *options]
        try:
            subprocess.run(command, cwd=folder, check=True, timeout=FETCH_TIMEOUT_S)  # noqa: S603  fixed, no shell
        except subprocess.SubprocessError as error:
            raise ExtractionError(f"Maven could not fetch kafka-clients {VERSION}") from error
        jar = (Path(folder) / f"kafka-clients-{VERSION}.jar").read_bytes()
    if (digest := hashlib.sha256(jar).hexdigest()) != SHA256:
        raise ExtractionError(f"the jar has the SHA-256 {digest}; if you have raised VERSION, set SHA256 to that")
    return jar


def text_of(jar: bytes, names: Iterable[str]) -> str:
    """Return the content of `layouts.txt` with these messages. Raises ExtractionError."""
    messages = {}
    with zipfile.ZipFile(io.BytesIO(jar)) as archive:
        for name in sorted(names):
            path = zipfile.Path(archive, f"common/message/{name}.json")
            if not path.exists():
                raise ExtractionError(f"kafka-clients {VERSION} has no message {name}")
            messages[name] = message_of(path.read_text(encoding="utf-8"))
    return "\n".join([HEAD, *("\n".join(layouts.lines(message)) + "\n" for message in messages.values())])


def message_of(definition: str) -> MessageSpec:
    """Take the facts from a definition of the jar, which is JSON with lines of comments."""
    found = json.loads(re.sub(r"^\s*//.*$", "", definition, flags=re.MULTILINE))
    structs: dict[str, tuple[FieldSpec, ...]] = {}
    for common in found.get("commonStructs", ()):
        _collect(common["name"], common["fields"], structs)
    _collect(found["name"], found["fields"], structs)
    valid, flexible = VersionRange.parse(found["validVersions"]), VersionRange.parse(found["flexibleVersions"])
    return MessageSpec(found["name"], found.get("apiKey", -1), valid, flexible, structs)


def _collect(name: str, fields: list[dict[str, Any]], structs: dict[str, tuple[FieldSpec, ...]]) -> None:
    for field in fields:
        if "fields" in field:
            _collect(field["type"].removeprefix("[]"), field["fields"], structs)
    structs[name] = tuple(map(_field, fields))


def _field(found: dict[str, Any]) -> FieldSpec:
    return FieldSpec(
        name=snake(found["name"]),
        item=found["type"].removeprefix("[]"),
        is_array=found["type"].startswith("[]"),
        versions=VersionRange.parse(found["versions"]),
        nullable=VersionRange.parse(found.get("nullableVersions")),
        tagged=VersionRange.parse(found.get("taggedVersions")),
        tag=found.get("tag", -1),
        default=str(found.get("default", "")),
    )


def main() -> None:
    """Write the file, or exit with the reason."""
    added = [f"{api}{kind}" for api in sys.argv[1:] for kind in ("Request", "Response")]
    try:
        layouts.FILE.write_text(text_of(fetch(), {*layouts.committed(), *added}))
    except ExtractionError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
