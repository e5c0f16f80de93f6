"""Writes the results of chaos runs as JUnit XML, for CI servers: a suite for each scenario, a case for each seed.

The case of an invalid run has a `failure` with its anomalies, that of an unknown one an `error` with the reasons, and
that of a run which is not possible here `skipped` with the reason. Its properties are `seed`, `acknowledged` (share of
all record writes, 0 to 1), and one for each availability target ("aim").
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from xml.etree import ElementTree as ET

from penstock.chaos import words
from penstock.chaos.words import Json

MAX_TEXT = 20_000
"""Longest text of a case, in characters. The report has everything."""
_NOT_XML = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


@dataclass(frozen=True, slots=True)
class Case:
    """The result of one run."""

    scenario: str
    seed: int
    verdict: str
    """`valid`, `invalid`, `unknown` or `skipped`."""
    seconds: float
    """How long it took."""
    message: str = ""
    """A summary in one line."""
    text: str = ""
    """The details."""
    properties: Mapping[str, str] = field(default_factory=dict)


def case_of(verdict: Json, run: Json, seconds: float) -> Case:
    """Return the case of a finished run, from its parsed verdict.json and run.json."""
    reasons = [str(reason) for reason in verdict.get("reasons", ())]
    anomalies = [words.anomaly_line(anomaly) for anomaly in verdict.get("anomalies", ())]
    return Case(
        scenario=str(run.get("scenario", "")),
        seed=int(run.get("seed", 0)),
        verdict=words.verdict_of(verdict),
        seconds=seconds,
        message=next(iter([*reasons, *anomalies]), ""),
        text="\n".join([*reasons, *anomalies]),
        properties=_properties(verdict, run),
    )


def skipped(scenario: str, seed: int, reason: str) -> Case:
    """Return the case of a run that is not possible here."""
    return Case(scenario, seed, "skipped", 0.0, reason, reason, {"seed": str(seed)})


def write_junit(path: Path, cases: Iterable[Case]) -> None:
    """Write the file. Raises OSError."""
    by_scenario: dict[str, list[Case]] = {}
    for case in cases:
        by_scenario.setdefault(case.scenario, []).append(case)
    everything = [case for its_cases in by_scenario.values() for case in its_cases]
    root = ET.Element("testsuites", _counts("penstock-chaos", everything))
    for scenario, its_cases in by_scenario.items():
        suite = ET.SubElement(
            root, "testsuite", _counts(scenario, its_cases) | {"skipped": _count(its_cases, "skipped")}
        )
        for case in its_cases:
            _add(suite, case)
    ET.indent(root)
    ET.ElementTree(root).write(path, encoding="utf-8", xml_declaration=True)


def _add(suite: ET.Element, case: Case) -> None:
    names = {"name": f"seed {case.seed}", "classname": _clean(case.scenario), "time": f"{case.seconds:.3f}"}
    element = ET.SubElement(suite, "testcase", names)
    if case.properties:
        properties = ET.SubElement(element, "properties")
        for name, value in case.properties.items():
            ET.SubElement(properties, "property", {"name": _clean(name), "value": _clean(value)})
    kind = _KINDS.get(case.verdict, "error")
    if kind == "skipped":
        ET.SubElement(element, kind, {"message": _clean(case.message)})
    elif kind:
        problem = ET.SubElement(element, kind, {"message": _clean(case.message), "type": case.verdict})
        problem.text = _clean(case.text)[:MAX_TEXT]


_KINDS = {"valid": "", "invalid": "failure", "skipped": "skipped"}
"""The XML element of each verdict. All others have `error`."""


def _counts(name: str, cases: list[Case]) -> dict[str, str]:
    return {
        "name": _clean(name),
        "tests": str(len(cases)),
        "failures": _count(cases, "failure"),
        "errors": _count(cases, "error"),
        "time": f"{sum(case.seconds for case in cases):.3f}",
    }


def _count(cases: list[Case], kind: str) -> str:
    return str(sum(_KINDS.get(case.verdict, "error") == kind for case in cases))


def _properties(verdict: Json, run: Json) -> dict[str, str]:
    share = verdict.get("measures", {}).get("records", {}).get("share")
    properties = {"seed": str(run.get("seed", "")), "acknowledged": "" if share is None else f"{share:.6f}"}
    for aim in verdict.get("aims", ()):
        properties[str(aim["name"])] = f"{words.aim_measured(aim)} ({words.met(aim['met'])})"
    return properties


def _clean(text: str) -> str:
    """Replace characters that XML does not allow."""
    return _NOT_XML.sub("\ufffd", text)
