"""Builds the manual into a site: `make docs`. A broken link or anchor fails it, and so does a page in no navigation."""

import argparse
import gc
import shutil
import sys
import tempfile
from pathlib import Path

from sphinx.cmd.build import build_main

from docs.site import ROOT
from docs.site.pages import BrokenLinkError, Sources


def build(root: Path, site: Path, mermaid: str) -> int:
    """Write the site of the repository at `root`, and return an exit code. `mermaid` is that script's file or URL."""
    try:
        sources = Sources(root)
    except BrokenLinkError as error:
        print(error, file=sys.stderr)
        return 1
    gc.set_threshold(100_000)  # the documents are millions of objects that stay alive
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary, "manual")
        for place, content in sources.files.items():
            (folder / place).parent.mkdir(parents=True, exist_ok=True)
            (folder / place).write_bytes(content)
        if Path(mermaid).is_file():
            (site / "_static").mkdir(parents=True, exist_ok=True)
            mermaid = Path(shutil.copyfile(mermaid, site / "_static" / "mermaid.min.js")).name
        folders = [str(folder), str(site), "--conf-dir", str(Path(__file__).parent), "--doctree-dir", temporary]
        return build_main([*folders, "--quiet", "--fail-on-warning", "--define", f"mermaid={mermaid}"])


def main() -> None:
    """Entry point."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("site", type=Path, help="the folder to write")
    parser.add_argument("mermaid", help="the file or URL of mermaid.min.js")
    arguments = parser.parse_args()
    code = build(ROOT, arguments.site, arguments.mermaid)
    print("The manual has errors: see above." if code else f"The manual: {arguments.site / 'index.html'}")
    sys.exit(code)


if __name__ == "__main__":
    main()
