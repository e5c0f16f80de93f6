"""Runs the steps in new namespaces for network, mounts and processes, so nothing is reachable and nothing stays."""

import os
import shutil
import sys
from pathlib import Path

from penstock.chaos.toxiproxy import ToxiproxyMissingError, find_binary
from tests.suites import running
from tests.suites.results import Result, of_pytest, with_exit_code

COMMITS = {"previous": "2e1f7bf8d"}
"""The commit with the chart of 0.22.0, whose releases must upgrade, by the tag of its image."""
HOME = running.FOLDER / "chart"
ROOT = Path(__file__).parents[3]
FROM_CONDA = ("helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
PROGRAMS = (*FROM_CONDA, "coredns", "bwrap", "weed", "ip", "nft", "unshare", "nsenter", "setpriv")
TIMEOUT_S = 3_600.0


def run() -> list[Result]:
    """Run all steps. Raises UnavailableError."""
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        raise running.UnavailableError(f"it needs {', '.join(missing)}: see docs/operations/kubernetes.md")
    try:
        find_binary()
    except ToxiproxyMissingError as error:
        raise running.UnavailableError(str(error)) from error
    if os.geteuid():
        raise running.UnavailableError("it needs root, to give each pod a network and a user")
    shutil.rmtree(HOME, ignore_errors=True)
    for tag, commit in COMMITS.items():
        (HOME / tag).mkdir(parents=True)
        running.fetched(["git", "archive", f"--output={HOME}/{tag}.tar", commit], ROOT)
        running.fetched(["tar", "--extract", f"--file={HOME}/{tag}.tar"], HOME / tag)
    report = HOME / "report.xml"
    command = [
        "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
        sys.executable, "-m", "pytest", str(Path(__file__).with_name("changes.py")), "--config-file=/dev/null",
        "--noconftest", f"--rootdir={HOME}", f"--junit-xml={report}", "--exitfirst", "--verbose", "--durations=0",
    ]  # fmt: skip
    code = running.run(command, ROOT, running.FOLDER / "chart.log", TIMEOUT_S, {})
    return with_exit_code(of_pytest(report.read_text()) if report.exists() else [], code)
