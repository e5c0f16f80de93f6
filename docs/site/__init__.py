"""Makes the manual: `reference` writes the tables that follow from the code, `build` makes a site of all pages."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
