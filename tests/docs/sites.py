"""Sites that are set up by the pages' own blocks, each with one node, and with a stand-in for systemd.

A site has the reader's terminal and the node's machine, as in test_production.py. The services run what their unit
files say, with the variables of the files that the pages have the reader write.
"""

import contextlib
import os
import re
import shlex
import signal
import textwrap
from pathlib import Path

from tests import forks
from tests.docs.repository import ROOT
from tests.docs.terminal import INSTALLS, Step, steps
from tests.docs.test_production import PAGE, PLACES, Machines

OWN, NODE = 0, 1
"""The machines of a site."""
SYSTEMD = r"""
install() {
  local kept=()
  while (($#)); do case $1 in -o|-g) shift ;; *) kept+=("$1") ;; esac; shift; done
  command install "${kept[@]}"
}
serve() {
  local unit="etc/systemd/system/${1/@*/@}.service" variables
  variables=$(sed -n "s/%i/${1#*@}/; s/^EnvironmentFile=//p" "$unit") || return
  touch "$1.log"
  (
    unset "${!PENSTOCK_@}"
    set -a
    [ -z "$variables" ] || . "$variables"
    eval "exec $(sed -n 's/^ExecStart=//p' "$unit")"
  ) >> "$1.log" 2>&1 &
  echo $! > "$1.pid"
}
halt() {
  kill "$(< "$1.pid")" || return
  while ps -o stat= -p "$(< "$1.pid")" | grep -qv Z; do sleep 0.1; done
  rm "$1.pid"
}
systemctl() {
  case $1 in
    start) serve "$2" ;;
    enable) [ "$2" = --now ] && serve "$3" ;;
    disable) [ "$2" = --now ] && halt "$3" ;;
    *) false ;;
  esac
}
"""
OTHER_NODES = re.compile(r',10\.0\.0\.[23]:\d+| --node [23]=\S+|^[23] = ".*\n|(?<=for n in 1) 2 3', re.MULTILINE)


def blocks(page: str, heading: str) -> list[Step]:
    """Return the blocks below a heading of the manual, up to the next heading. Those in lists are among them."""
    sections = re.split(r"^#+ ", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE)
    (section,) = (one for one in sections if one.startswith(f"{heading}\n"))
    return steps(re.sub(r"(?ms)^ +```.*?```\n", lambda block: textwrap.dedent(block[0]), section))


def swapped(step: Step) -> Step:
    """Return a block with the two sites swapped."""
    return step._replace(text=re.sub(r"site-([ab])", lambda name: "site-b" if name[1] == "a" else "site-a", step.text))


def filled(step: Step, values: dict[str, str]) -> Step:
    """Return a block with the reader's own words in place of the page's, which must be there."""
    assert not [old for old in values if old not in step.text], step.text
    return step._replace(text=re.sub("|".join(map(re.escape, values)), lambda old: values[old[0]], step.text))


class Site(Machines):
    """A site whose terminal is in the folder `name`, and whose node has that name too."""

    def __init__(self, home: Path, name: str, sites: dict[str, Site], stack: contextlib.ExitStack) -> None:
        """Add it to `sites`, which has those that the blocks may name."""
        self.name, self._sites = name, sites
        super().__init__(home / name, stack)
        self.address = self.here("10.0.0.1:9092")
        sites[name] = self
        for near, far in {(self, one) for one in sites.values()} | {(one, self) for one in sites.values()}:
            (home / near.name / far.name).symlink_to(far.folders[OWN])
            (home / near.name / f"root@{far.name}").symlink_to(far.folders[NODE])
        for unit in (ROOT / "deploy/systemd").glob("*.service"):
            self.write(f"deploy/systemd/{unit.name}", unit.read_text())
        for machine in (OWN, NODE):
            self._shells[machine].type(SYSTEMD)
        self._shells[OWN].type(f'penstock() {{ {shlex.join(forks.program("penstock"))} "$@"; }}\n')

    def here(self, text: str, machine: int = OWN) -> str:
        text = re.sub(r"(site-[ab]):9092", lambda found: self._sites[found[1]].address, OTHER_NODES.sub("", text))
        text = re.sub(r"/etc/systemd|(?<!\w)/backups/", lambda found: f"{self.folders[machine]}{found[0]}", text)
        return super().here(text, machine)

    def write(self, path: str, text: str) -> None:
        """Write a file on the node's machine."""
        file = self.folders[NODE] / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(self.here(text, NODE))

    def follow(self, step: Step, machine: int = OWN) -> None:
        """Type a block, or write it to the file of variables that the text before it names."""
        if step.language == "ini":
            self.write(re.findall(r"`(/etc/\S+\.env)`", step.before)[-1], step.text)
        else:
            self.type(step, machine)

    def run(self, command: str, machine: int = OWN) -> str:
        """Type a command, which must succeed. Return its standard output."""
        self.type(Step("", "shell", f"{command} > .output\n", ""), machine)
        return (self.folders[machine] / ".output").read_text()

    def ask(self, command: str) -> str:
        """Type a command, which may fail. Return all that it prints."""
        return self._shells[OWN].type(self.here(f"{command}\n"))

    def start(self) -> None:
        """Follow docs/operations/start.md up to the login."""
        place: tuple[int, ...] = (OWN,)
        for step in steps(PAGE.partition("## 6. ")[0].replace("production --new", f"{self.name} --new")):
            place = next((where for words, where in PLACES.items() if words in step.before), place)
            if step.language == "toml":
                self.configure(step.text)
            elif INSTALLS in step.text:
                self.run(re.findall(r"^install .*\.service$", step.text, re.MULTILINE)[0], NODE)
            elif place[0] in {OWN, NODE}:
                self.type(step, place[0])

    def signal(self, service: str, number: signal.Signals) -> None:
        os.kill(int((self.folders[NODE] / f"{service}.pid").read_text()), number)

    def logs(self) -> dict[str, str]:
        """Return the log of each service."""
        return {file.stem: file.read_text() for file in self.folders[NODE].glob("*.log")}
