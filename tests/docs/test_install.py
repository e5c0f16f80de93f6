"""Penstock is on no package index, so no page and no message installs it by its name."""

import re
import tomllib
from pathlib import Path

import pytest

from penstock._extras import install_command
from tests.docs.repository import ROOT, texts

pytestmark = pytest.mark.long

PAGE = (ROOT / "docs" / "install.md").read_text()
BY_NAME = re.compile(r"""(?:pipx? install|uv add|uv tool install)(?: +-[\w-]+)* +["']?penstock\b(?!\S* @ )""")
"""With `@` and an address, no index is asked."""


def test_nothing_installs_penstock_by_its_name() -> None:
    assert BY_NAME.search("pip install --upgrade 'penstock[node]'")
    assert not [path for path, text in texts().items() if path != Path(__file__) and BY_NAME.search(text)]


def test_messages_have_the_command_of_the_page() -> None:
    assert install_command("node") in PAGE.splitlines()


def test_the_page_has_each_extra_for_users() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert set(re.findall(r"^\| `(\w+)` \|", PAGE, re.MULTILINE)) == set(extras) - {"bench", "test", "docs", "dev"}
