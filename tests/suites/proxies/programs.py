"""Builds the programs of examples/clients and those of this folder, in a copy that is kept for the next run."""

import shutil
import sys
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.suites import running
from tests.suites.proxies.site import ROOT

HERE = Path(__file__).parent
COPY = running.FOLDER / "proxies" / "programs"
CLIENTS = COPY / "examples" / "clients"


class Program(NamedTuple):
    """How to start a program."""

    command: list[str]
    folder: Path


@cache
def copy_sources() -> None:
    """Copy the sources with their times, so that compilers see what has changed."""
    made = shutil.ignore_patterns("stubs", "target", "node_modules", ".venv", "penstock", "google", "*.lock")
    shutil.copytree(ROOT / "examples" / "clients", CLIENTS, ignore=made, dirs_exist_ok=True)
    shutil.copytree(ROOT / "proto", COPY / "proto", dirs_exist_ok=True)
    (CLIENTS / "go" / "counter").mkdir(exist_ok=True)
    shutil.copy2(HERE / "counter.go", CLIENTS / "go" / "counter")
    shutil.copy2(HERE / "counter.js", CLIENTS / "node")


def python(name: str) -> Program:
    """Return a program in Python. It uses the stubs of this checkout."""
    return Program([sys.executable, "-u", f"{name}.py"], CLIENTS / "python")


def go(package: str) -> Program:
    """Return a program in Go. Raises UnavailableError."""
    program = COPY / f"go-{Path(package).name or 'orders'}"
    _build("go", "https://go.dev/dl has it", "go", "version")
    _build(
        "go",
        "`pip install buf-bin` has it",
        shutil.which("buf") or str(Path(sys.executable).with_name("buf")),
        "generate",
    )
    _build("go", "", "go", "build", "-o", str(program), f"./{package}")
    return Program([str(program)], COPY)


def node(name: str) -> Program:
    """Return a program for Node.js. Raises UnavailableError."""
    _build("node", "https://nodejs.org has it", "npm", "install", "--silent")
    return Program(["node", f"{name}.js"], CLIENTS / "node")


def java() -> Program:
    """Return the example in Java. Raises UnavailableError."""
    goals = "compile", "dependency:build-classpath", "-Dmdep.outputFile=target/classpath"
    _build("java", "https://maven.apache.org has it", "mvn", "--quiet", *goals)
    path = (CLIENTS / "java" / "target" / "classpath").read_text()
    return Program(["java", "-XX:TieredStopAtLevel=1", "-cp", f"target/classes:{path}", "Orders"], CLIENTS / "java")


def rust() -> Program:
    """Return the example in Rust. Raises UnavailableError."""
    _build("rust", "https://rustup.rs has it", "cargo", "build", "--quiet", "--config=profile.dev.debug=false")
    return Program([str(CLIENTS / "rust" / "target" / "debug" / "orders")], COPY)


@cache
def _build(language: str, where_to_get: str, *command: str) -> None:
    """Raise UnavailableError if the tool is missing. A program that does not compile is a failure."""
    if shutil.which(command[0]) is None:
        raise running.UnavailableError(f"there is no {command[0]} command: {where_to_get}")
    try:
        running.fetched(command, CLIENTS / language)
    except running.UnavailableError as error:
        raise AssertionError(str(error)) from None
