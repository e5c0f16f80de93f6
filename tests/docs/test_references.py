"""What the documents say of settings, commands and files is what there is."""

import builtins
import re
from dataclasses import fields
from pathlib import Path

import pytest
import typer

from docs.site import reference
from penstock import client
from penstock.chaos.cli import app as chaos
from penstock.chaos.faults.registry import FAULTS
from penstock.cli import app
from penstock.client.text.formatters import DEFAULTS as CONSUMER_PROPERTIES
from penstock.client.text.lines import DEFAULTS as PRODUCER_PROPERTIES
from penstock.node.settings.config import NodeLimits, load
from penstock.protocol.health_advice import ADVICE
from tests.docs.repository import ROOT, texts

pytestmark = pytest.mark.long

CLI = "".join(path.read_text() for path in ROOT.glob("docs/cli/*.md"))
COMMANDS = (ROOT / "docs" / "reference" / "commands.md").read_text()
ARCHITECTURE = (ROOT / "ARCHITECTURE.md").read_text()
GUARANTEE = (ROOT / "docs" / "guarantee.md").read_text()
TESTS_OF_FAULTS = (ROOT / "docs" / "internals" / "replication-rules" / "faults.md").read_text()
CHAOS = (ROOT / "docs" / "internals" / "chaos.md").read_text()
CONFIGURATION = (ROOT / "docs" / "operations" / "configuration.md").read_text()
MONITORING = (ROOT / "docs" / "operations" / "monitoring.md").read_text()
DISASTERS = (ROOT / "docs" / "operations" / "disasters.md").read_text()
DOCUMENTS = sorted(path for path in [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])


@pytest.mark.parametrize("page", reference.PARTS)
def test_the_tables_are_those_that_the_code_gives(page: str) -> None:
    assert (ROOT / page).read_text() == reference.current(page), "run `make reference`"


def test_every_limit_is_documented_with_its_default() -> None:
    table = CONFIGURATION.partition("<!-- limits")[2].partition("<!-- end of limits -->")[0]
    documented = dict(re.findall(r"^\| `(\w+)` \| (\d+) \|", table, re.MULTILINE))
    assert documented == {field.name: str(field.default) for field in fields(NodeLimits)}


@pytest.mark.parametrize("page", ["configuration.md", "deployment.md"])
def test_the_file_for_a_single_node_is_valid_and_serves_kafkas_clients(page: str, tmp_path: Path) -> None:
    text = (ROOT / "docs" / "operations" / page).read_text()
    (file,) = re.findall(r"^```toml\n(node_id .*?)^```", text, re.MULTILINE | re.DOTALL)
    (tmp_path / "node.toml").write_text(file)
    assert load(tmp_path / "node.toml").listen_addresses()["listen.kafka"].port == 9092


def test_every_command_is_documented() -> None:
    root = typer.main.get_command(app)
    names = []
    for noun, command in root.commands.items():  # type: ignore[attr-defined]  # a group's
        names += [f"penstock {noun} {verb}" for verb in getattr(command, "commands", {})] or [f"penstock {noun}"]
    missing = [name for name in names if f"# {name}\n" not in COMMANDS]
    assert not missing


def test_the_guide_to_the_command_line_has_every_noun_once() -> None:
    table = (ROOT / "docs" / "cli.md").read_text().partition("## Options everywhere")[0]
    nouns = re.findall(r"`(\w+)`", "".join(re.findall(r"^\| (.+?) \|", table, re.MULTILINE)))
    assert sorted(nouns) == sorted(typer.main.get_command(app).commands)  # type: ignore[attr-defined]


def test_every_problem_of_a_cluster_is_documented() -> None:
    assert not [reason for reason in ADVICE if f"`{reason}`" not in MONITORING]


def test_what_happens_is_told_once() -> None:
    """A merge may leave both sides."""
    cases = re.findall(r"^(?:## |\*\*)(.+?)(?:\*\*|$)", DISASTERS, re.MULTILINE)
    assert sorted(set(cases)) == sorted(cases)


def test_every_property_is_documented() -> None:
    assert not [name for name in PRODUCER_PROPERTIES | CONSUMER_PROPERTIES if f"`{name}`" not in CLI]


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_links_lead_somewhere(document: Path) -> None:
    targets = re.findall(r"\]\((?!https?:)([^)#]+)", document.read_text())
    assert not [target for target in targets if not (document.parent / target).exists()]


def anchors(document: Path) -> set[str]:
    """Return the anchors of a document's headings, as GitHub makes them."""
    text = re.sub(r"^```.*?^```", "", document.read_text(), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_links_lead_to_headings(document: Path) -> None:
    links = re.findall(r"\]\((?!https?:)([^)#]*)#([^)]+)\)", document.read_text())
    targets = [(document.parent / path if path else document, anchor) for path, anchor in links]
    assert not [f"{path}#{anchor}" for path, anchor in targets if path.suffix == ".md" and anchor not in anchors(path)]


def test_each_fault_of_the_guarantee_has_its_tests() -> None:
    unlinked = re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", GUARANTEE)
    promised, tested = (re.findall(r"^\| (.+?) \|", page, re.MULTILINE) for page in (unlinked, TESTS_OF_FAULTS))
    assert promised == tested


def test_the_faults_that_test_the_guarantee_exist() -> None:
    groups = re.findall(r"chaos \(([^)]*)\)", TESTS_OF_FAULTS)
    named = [name for group in groups for name in re.findall(r"`([\w-]+)`", group)]
    assert len(named) > 20
    assert not [name for name in named if name not in FAULTS]


def test_every_command_of_the_chaos_suite_is_documented() -> None:
    root = typer.main.get_command(chaos)
    assert not [name for name in root.commands if f"penstock-chaos {name}" not in CHAOS]  # type: ignore[attr-defined]
    options = {flag for command in root.commands.values() for p in command.params for flag in p.opts}  # type: ignore[attr-defined]
    assert not [flag for flag in options if flag.startswith("--") and flag not in CHAOS]


def test_the_architectures_files_exist() -> None:
    text = ARCHITECTURE.partition("## Where to look")[2]
    paths = [path for path in re.findall(r"`([\w./]+)`", text) if "/" in path]
    assert not [path for path in paths if not (ROOT / path).exists()]


# ---- documents that are cited


def missing_documents(path: Path, text: str) -> set[str]:
    """Return the documents that a file cites and the repository does not have.

    Found are `name.md`, `ADR 18`, `ADRs 18, 21` and `adr/0018`, and a name in capitals with a section or rule, as
    `NAME section 6`.
    """
    text = re.sub(r"https?://\S+|tmp_path / \S+", "", text)
    folders = [path.parent, ROOT, ROOT / "docs", ROOT / "docs" / "internals"]
    names = set(re.findall(r"(?<![\w./*-])[\w./-]*\w\.md\b", text))
    names |= {f"{name}.md" for name in re.findall(r"\b([A-Z]{4,})(?: §|,? (?:sections?|rules?) \d)", text)}
    missing = {name for name in names if not any((folder / name).is_file() for folder in folders)}
    citations = re.findall(r"\b(?:ADRs? |adr/)(\d+(?:(?:, | and )\d+)*)", text)
    records = {int(number) for number in re.findall(r"\d+", " ".join(citations))}
    folder = ROOT / "docs/internals/adr"
    return missing | {f"ADR {number}" for number in records if not list(folder.glob(f"{number:04}-*.md"))}


@pytest.mark.parametrize(
    "text",
    [
        "see NOWHERE.md",
        "docs/nowhere.md",
        "NOWHERE §5",
        "as NOWHERE section 6 says",
        "NOWHERE rule 7",
        "ADR 9999",
        "ADRs 1, 2 and 9999",
    ],
)
def test_a_document_that_is_not_there_is_noticed(text: str) -> None:
    assert missing_documents(ROOT / "README.md", text)


def test_every_document_that_is_cited_exists() -> None:
    missing = {path: missing_documents(path, text) for path, text in texts().items() if path != Path(__file__)}
    assert not {str(path.relative_to(ROOT)): names for path, names in missing.items() if names}


def test_the_index_has_each_decision_once_with_its_title() -> None:
    index = ROOT / "docs/internals/adr.md"
    rows = re.findall(r"^- \[ADR (\d+)\]\(adr/(.+?)\): (.+)$", index.read_text(), re.MULTILINE)
    listed = sorted((name, f"# {number}. {title}") for number, name, title in rows)
    assert listed == sorted((page.name, page.read_text().splitlines()[0]) for page in index.with_suffix("").iterdir())


def test_each_exception_that_the_manual_names_can_be_imported():
    pages = [page for page in (ROOT / "docs").rglob("*.md") if "internals" not in page.parts]
    named = {name for page in pages for name in re.findall(r"`(\w+Error)\b", page.read_text())}
    of_celery = {"OperationalError", "TaskError"}
    assert named - {*client.__all__, *dir(builtins), *of_celery} == set()
