"""Cuts the pages with remedies into passages, and finds the commands in each.

A passage is a row of a table, an item of a list or a paragraph, with the block that follows it. Tests name a passage by
its first words.
"""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.docs.repository import ROOT

PAGES = (ROOT / "docs/troubleshooting.md", ROOT / "docs/operations/disasters.md")
_BLOCK = re.compile(r"\n\n *```.*?```", re.DOTALL)
_NO_PASSAGE = re.compile(r"^#.*$|^ *\|.*\n *\| ---.*$", re.MULTILINE)
"""Headings, and the heads of tables."""
_START = re.compile(r"^ *(?:\| |- |\d+\. )?")
_COMMAND = re.compile(r"`(penstockd? [^`\n]+)`|^ *(?:\$ )?(penstockd? .*?)(?: +#.*)?$", re.MULTILINE)
_LINK = re.compile(r"\]\(([\w./-]*)(?:#([\w-]+))?\)")


class Passage(NamedTuple):
    """A part of a page."""

    page: Path
    text: str

    @property
    def commands(self) -> list[str]:
        """The commands that it shows."""
        return _commands(self.text)

    @property
    def linked_commands(self) -> list[str]:
        """The commands of the sections that it links to."""
        links = _LINK.findall(self.text)
        sections = (_section(self.page.parent / (file or self.page.name), anchor) for file, anchor in links)
        return [command for section in sections for command in _commands(section)]


def cut(page: Path, text: str) -> Iterator[Passage]:
    """Yield the passages of a page that has this text."""
    joined = _BLOCK.sub(lambda block: block[0].replace("\n", "\0"), text)
    for line in filter(str.strip, _NO_PASSAGE.sub("", joined).splitlines()):
        yield Passage(page, _START.sub("", line).replace("\0", "\n"))


@cache
def passages() -> tuple[Passage, ...]:
    """Return the passages of all pages."""
    return tuple(passage for page in PAGES for passage in cut(page, page.read_text()))


def passage(beginning: str) -> Passage:
    """Return the only passage that begins so."""
    found = [one for one in passages() if one.text.startswith(beginning)]
    assert len(found) == 1, f"{len(found)} passages begin with {beginning!r}"
    return found[0]


def _commands(text: str) -> list[str]:
    return [inline or in_block for inline, in_block in _COMMAND.findall(text)]


def _section(page: Path, anchor: str) -> str:
    """Return the text below a heading, up to the next one; without an anchor, the page."""
    if not anchor:
        return page.read_text()
    for section in re.split(r"^#+ ", page.read_text(), flags=re.MULTILINE):
        if re.sub(r"[^\w -]", "", section.partition("\n")[0]).lower().replace(" ", "-") == anchor:
            return section
    raise AssertionError(f"{page} has no section {anchor}")
