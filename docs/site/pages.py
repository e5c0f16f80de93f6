"""Turns the repository's Markdown into sources for Sphinx, so that no page needs anything that GitHub does not show.

- docs/README.md is the front page. The links in the subsections of its "All pages" are the navigation, and a page with
  a folder of the same name has that folder's other pages below it.
- Whatever a page links to comes along: other pages, pictures, and source files and folders, which become pages.
- The links of the page "Python API" lead to the documentation of their modules instead of to their sources.
"""

import html
import os
import re
from collections.abc import Iterable
from pathlib import Path

FRONT_PAGE = Path("docs/README.md")
API = Path("docs/reference/python.md")
INTERNALS = Path("docs/internals")
"""The pages for contributors. The search leaves them out."""
PICTURES = {".png", ".svg"}
_CODE_OR_LINK = re.compile(r"^ *(`{3,}).*?^ *\1|`[^`\n]+`|\]\((?![a-z]+:)(?P<path>[^)#\s]+)", re.MULTILINE | re.DOTALL)
_DIAGRAM = re.compile(r"^```mermaid\n(.*?)^```", re.MULTILINE | re.DOTALL)
_LEFT_OUT = re.compile(r"^\.|_pb2|^__init__")
"""Of a folder's files: hidden ones, generated stubs, and the marks of packages."""
_NOT_SEARCHED = "---\nnosearch: true\n---\n"
_NOT_LISTED = "---\norphan: true\nnosearch: true\n---\n"


class BrokenLinkError(Exception):
    """A page links to a file that the repository does not have."""


class Sources:
    """The sources of one site. Paths are relative to the repository's root."""

    def __init__(self, root: Path) -> None:
        self.files: dict[Path, bytes] = {}
        """By their paths in the site."""
        self._root = root
        self._contents = self._read(FRONT_PAGE).partition("\n## All pages\n")[2]
        self._modules: dict[Path, str] = {}
        if (root / API).exists():
            rows = re.findall(r"^\| \[`([\w.]+)`\]\(([^)]+)\)", self._read(API), re.MULTILINE)
            self._modules = {_resolved(API, link): module for module, link in rows}
        for page in [*root.glob("*.md"), *root.glob("docs/**/*.md")]:
            self._add(page.relative_to(root))

    def _read(self, path: Path) -> str:
        return (self._root / path).read_text(encoding="utf-8")

    def _add(self, path: Path) -> Path:
        """Add a file or folder with all that it links to. Return its path in the site."""
        place = _place(path)
        if place not in self.files:
            self.files[place] = b""  # pages link to each other
            is_picture = path.suffix in PICTURES
            self.files[place] = (self._root / path).read_bytes() if is_picture else self._page(path).encode()
        return place

    def _page(self, path: Path) -> str:
        if (self._root / path).is_dir():
            return self._folder(path)
        if path.suffix != ".md":
            language = {".py": "python", ".proto": "protobuf", ".yaml": "yaml"}.get(path.suffix, "text")
            return f"{_NOT_LISTED}# `{path}`\n\n``````{language}\n{self._read(path)}\n``````\n"
        text = _CODE_OR_LINK.sub(lambda found: self._relinked(path, found), self._read(path))
        text = _DIAGRAM.sub(lambda found: f'<pre class="mermaid">\n{html.escape(found[1])}</pre>', text)
        is_in_manual = path.parts[0] == "docs" or len(path.parts) == 1
        head = "" if is_in_manual else "---\norphan: true\n---\n"
        return (_NOT_SEARCHED if path.is_relative_to(INTERNALS) else head) + text + self._navigation(path)

    def _relinked(self, page: Path, found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        target = _resolved(page, found["path"])
        if ".." in target.parts or target.is_absolute() or not (self._root / target).exists():
            raise BrokenLinkError(f"{page} links to {found['path']}, which is not in the repository")
        place = (
            self._add_module(self._modules[target]) if page == API and target in self._modules else self._add(target)
        )
        return f"]({os.path.relpath(place, _place(page).parent)}"

    def _add_module(self, module: str) -> Path:
        place = _module_place(module)
        self.files[place] = f":tocdepth: 2\n\n{module}\n{'=' * len(module)}\n\n.. automodule:: {module}\n".encode()
        return place

    def _folder(self, path: Path) -> str:
        """Return a list of a folder's files."""
        files = sorted(file.relative_to(self._root) for file in (self._root / path).iterdir() if file.is_file())
        places = {file.name: self._add(file) for file in files if not _LEFT_OUT.search(file.name)}
        links = "".join(f"- [`{name}`]({os.path.relpath(one, _place(path).parent)})\n" for name, one in places.items())
        return f"{_NOT_LISTED}# `{path}/`\n\n{links}"

    def _navigation(self, page: Path) -> str:
        text = self._read(page)
        if page == API:
            return _toctree(map(_module_place, self._modules.values()), ":hidden:")
        if page != FRONT_PAGE:
            below = [
                link for link in _links(page, text) if link.parent == page.with_suffix("") and link.suffix == ".md"
            ]
            below = [one for one in below if one not in _links(FRONT_PAGE, self._contents)]
            return _toctree(below, ":hidden:") if below else ""
        sections = re.split(r"^### ", self._contents, flags=re.MULTILINE)[1:]
        return "".join(
            _toctree(map(_place, _links(page, section)), ":hidden:", f":caption: {section.splitlines()[0]}")
            for section in sections
        )


def _resolved(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def _links(page: Path, text: str) -> list[Path]:
    return list(dict.fromkeys(_resolved(page, one["path"]) for one in _CODE_OR_LINK.finditer(text) if one["path"]))


def _place(path: Path) -> Path:
    if path == FRONT_PAGE:
        return Path("index").with_suffix(".md")
    return path if path.suffix in {".md", *PICTURES} else Path(f"{path}.md")


def _module_place(module: str) -> Path:
    return API.with_suffix("") / f"{module}.rst"


def _toctree(places: Iterable[Path], *options: str) -> str:
    return "\n".join(["\n```{toctree}", *options, "", *(f"/{place}" for place in places), "```\n"])
