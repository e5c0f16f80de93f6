"""The entry point of the CLI `penstock`. It answers `--version` before importing the CLI, which takes much longer."""

import sys

from penstock import __version__
from penstock._build import with_commit
lazy from penstock import cli
lazy from penstock._start import begin_loading, end_loading


def main() -> None:
    """Entry point."""
    if sys.argv[1:] == ["--version"]:
        print(f"penstock {with_commit(__version__)}")
        return
    begin_loading()
    try:
        cli.main()
    except KeyboardInterrupt:  # typer handles it only once it is imported, and while it runs a command
        sys.exit(130)  # as shells report SIGINT
    finally:
        end_loading()  # if no command has run


if __name__ == "__main__":
    main()
