"""Writes the report of a chaos run: one HTML file, created from the run's folder, as often as needed.

It reads `verdict.json` (the checker's Verdict.to_json, with `measures` and `aims` of `chaos.measure`; if these are
missing, they are computed from `history.jsonl`), `run.json` (scenario, seed, duration_s, started, nodes, versions,
argv) and `logs/*.log`. The file needs no network, and links to the folder's other files.
"""

import json
from pathlib import Path
from typing import Any

from penstock.chaos.history import entries
from penstock.chaos.measure import measure
lazy from penstock.chaos.report.page import render

FILE = "report.html"


class ReportError(Exception):
    """The folder does not have the files of a run; the message names the file."""


def write_report(folder: Path) -> Path:
    """Write the report to the folder and return its path. Raises ReportError, chaos.history.HistoryError, OSError."""
    verdict, run = read_run(folder)
    path = folder / FILE
    path.write_text(render(folder, verdict, run), encoding="utf-8")
    return path


def read_run(folder: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    """Read verdict.json, with its measures, and run.json. Raises ReportError, chaos.history.HistoryError, OSError."""
    verdict, run = _read(folder / "verdict.json"), _read(folder / "run.json")
    if "measures" not in verdict or "aims" not in verdict:
        measured = measure(entries(folder / "history.jsonl"))
        verdict |= {"measures": measured.to_json(), "aims": [aim.to_json() for aim in measured.aims]}
    return verdict, run


def _read(path: Path) -> dict[str, Any]:
    try:
        document = json.loads(path.read_text(encoding="utf-8"))
    except FileNotFoundError as error:
        raise ReportError(f"{path}: no such file; every run's folder has one") from error
    except ValueError as error:
        raise ReportError(f"{path}: not JSON: {error}") from error
    if not isinstance(document, dict):
        raise ReportError(f"{path}: not a JSON object")
    return document
