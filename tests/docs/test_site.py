"""The manual builds into a site in which every link leads somewhere, and a broken one fails the build."""

import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote

import pytest

import penstock.client
from tests.docs.repository import ROOT

pytest.importorskip("sphinx", reason="the extra `docs` is not installed: make docs")
pytestmark = pytest.mark.long

BUILD = """
import sys, pathlib, docs.site.build
sys.exit(docs.site.build.build(*map(pathlib.Path, sys.argv[1:]), "https://mermaid.invalid/mermaid.min.js"))
"""


def build(root: Path, site: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", BUILD, str(root), str(site)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.nightly
def test_the_manual_builds_whole(tmp_path: Path) -> None:
    done = build(ROOT, tmp_path)
    assert done.returncode == 0, done.stderr
    pages = {page: page.read_text() for page in tmp_path.rglob("*.html") if "_static" not in page.parts}
    ids = {page: set(re.findall(r' id="([^"]+)"', text)) for page, text in pages.items()}
    links = {
        (page.parent / path if path else page, unquote(anchor))
        for page, text in pages.items()
        for path, anchor in re.findall(r' (?:href|src)="(?!\w+:)([^"#?]*)(?:\?[^"#]*)?#?([^"]*)"', text)
    }
    assert len(links) > 1000
    assert not [(path, name) for path, name in links if not path.exists() or (name and name not in ids[path.resolve()])]

    documented = ids[tmp_path / "docs/reference/python/penstock.client.html"]
    methods = [f"Admin.{name}" for name in dir(penstock.client.Admin) if not name.startswith("_")]
    assert not [name for name in [*penstock.client.__all__, *methods] if f"penstock.client.{name}" not in documented]
    assert "The Penstock manual" in pages[tmp_path / "index.html"]
    assert "diagrams.js" in pages[tmp_path / "docs/concepts.html"]
    index = json.loads((tmp_path / "searchindex.js").read_text().removeprefix("Search.setIndex(").removesuffix(")"))
    found = {index["docnames"][page] for pages in index["terms"].values() if isinstance(pages, list) for page in pages}
    assert "docs/backup" in found
    assert not [name for name in found if name.startswith("docs/internals/")]
    assert "Scorer.score = " in (tmp_path / "_static/language_data.js").read_text()


def test_broken_anchors_and_pages_in_no_navigation_fail_the_build(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/README.md").write_text("# A\n\n[here](#a) [there](#nowhere) [far](../CHANGELOG.md#never)\n")
    (tmp_path / "CHANGELOG.md").write_text("# B\n")
    done = build(tmp_path, tmp_path / "site")
    assert done.returncode == 1
    assert [part for part in ("'nowhere'", "'never'", "isn't included", "'a'") if part not in done.stderr] == ["'a'"]


def test_a_broken_link_fails_the_build(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/README.md").write_text("# A\n\n[source](gone.py)\n")
    done = build(tmp_path, tmp_path / "site")
    assert (done.returncode, done.stderr) == (1, "docs/README.md links to gone.py, which is not in the repository\n")
