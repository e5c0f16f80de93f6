"""Reads the commands and files of a page of the manual, so that the suite runs what a reader would."""

import re
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

PAGE = Path(__file__).parents[3] / "docs" / "move-from-kafka.md"
_BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


class ManualPage:
    """The code blocks of a page. Its methods raise LookupError for what it does not have."""

    def __init__(self, text: str) -> None:
        blocks = [(found[2], found[3]) for found in _BLOCK.finditer(text)]
        shell = "".join(body for language, body in blocks if language in ("", "shell")).replace("\\\n", " ")
        lines = [line.strip() for line in shell.splitlines()]
        self._lines = [shlex.split(one, comments=True) for one in lines if one.startswith(("penstock ", "export "))]
        self._files = [body for language, body in blocks if language == "properties"]

    def command(self, name: str, option: str = "") -> list[str]:
        """Return the arguments of the page's first `penstock mirror NAME` with this option, or without any."""
        for words in self._lines:
            options = [word for word in words if word.startswith("-")]
            if words[:3] == ["penstock", "mirror", name] and (option in options if option else not options):
                return words[1:]
        raise LookupError(f"the page has no `penstock mirror {name} {option}`")

    def variables(self, values: Mapping[str, str]) -> dict[str, str]:
        """Return these variables, which the page must export."""
        exported = {word.partition("=")[0] for words in self._lines if words[0] == "export" for word in words[1:]}
        if missing := values.keys() - exported:
            raise LookupError(f"the page does not export {', '.join(sorted(missing))}")
        return dict(values)

    def properties(self, values: Mapping[str, str]) -> dict[str, str]:
        """Return the settings of the file that has these keys, with these values."""
        for body in self._files:
            pairs = [line.partition("=") for line in body.splitlines() if "=" in line and line.strip()[0] != "#"]
            settings = {key.strip(): value.strip() for key, _, value in pairs}
            if values.keys() <= settings.keys():
                return settings | dict(values)
        raise LookupError(f"the page has no file with {', '.join(values)}")


class MoveManual(NamedTuple):
    """What the suite takes from "Move from Kafka", with its own addresses. Commands are arguments of `penstock`."""

    environment: Mapping[str, str]
    dry_run: Sequence[str]
    run: Sequence[str]
    wait: Sequence[str]
    check: Sequence[str]
    move_group: Sequence[str]
    """Without the group."""
    promote: Sequence[str]
    promote_the_rest: Sequence[str]
    way_back: Mapping[str, str]
    """The settings of MirrorMaker 2."""


def read_manual(kafka: str, penstock: str, topics: Sequence[str]) -> MoveManual:
    """Read the page for two clusters with these addresses. Raises LookupError."""
    page = ManualPage(PAGE.read_text(encoding="utf-8"))
    servers = {"penstock.bootstrap.servers": penstock, "kafka.bootstrap.servers": kafka}
    return MoveManual(
        environment=page.variables({"PENSTOCK_BOOTSTRAP": penstock, "PENSTOCK_MIRROR_FROM_KAFKA": kafka}),
        dry_run=page.command("run", "--dry-run"),
        run=page.command("run"),
        wait=page.command("status", "--wait"),
        check=page.command("check"),
        move_group=page.command("move-group")[:-1],
        promote=page.command("promote"),
        promote_the_rest=page.command("promote", "--all"),
        way_back=page.properties(servers | {"penstock->kafka.topics": ", ".join(topics)}),
    )
