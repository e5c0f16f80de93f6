"""A run whose mirror has deliberate bugs, all at once: it must show the anomaly of each.

python -m tests.mirror.chaos.mutants [NAME…] [--scenario mirror] [--duration SECONDS] [--out FOLDER]
"""

import argparse
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from penstock.chaos.run import Run, RunOptions
from penstock.chaos.scenario import SCENARIOS
from tests.chaos.mutants import ROOT
from tests.mirror.chaos.broken_mirror import BUGS


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", default=list(BUGS), help=", ".join(BUGS))
    parser.add_argument("--scenario", choices=("quick-mirror", "mirror"), default="quick-mirror")
    parser.add_argument("--duration", type=float)
    parser.add_argument("--out", type=Path)
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - BUGS.keys():
        parser.error(f"there is no bug {min(unknown)}")
    code = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from tests.mirror.chaos.broken_mirror import main; main()"
    sound = SCENARIOS[arguments.scenario]
    program = (sys.executable, "-P", "-c", code, *arguments.names, "--")
    scenario = replace(sound, mirror=replace(sound.mirror, program=program))
    with tempfile.TemporaryDirectory(prefix="penstock-mutants-") as temporary:
        options = RunOptions(scenario, 1, arguments.out or Path(temporary), arguments.duration, say=print)
        document = Run(options).perform()
    print(document["verdict"], document["found"], *document["reasons"], sep="\n")
    missed = [name for name in arguments.names if BUGS[name][1] not in document["found"]]
    print(f"missed: {', '.join(missed)}" if missed else "all caught")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
