"""The program `penstock-chaos`, also `python -m penstock.chaos`. Reports missing dependencies before anything else."""

import sys
from importlib.util import find_spec

from penstock._extras import install_command
lazy from penstock.chaos import cli

NEEDED = ("jinja2", "matplotlib", "requests", "toxiproxy")


def main() -> None:
    """Entry point."""
    missing = [name for name in NEEDED if find_spec(name) is None]
    if missing:
        sys.exit(
            f"penstock-chaos: the chaos suite's dependencies are not installed ({', '.join(missing)}):"
            f" {install_command('node,chaos')}"
        )
    cli.main()


if __name__ == "__main__":
    main()
