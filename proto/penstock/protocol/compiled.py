"""The switch for the optional modules in C: the binding to nghttp2, and the one for the signals of forked children."""

import os


def check_wanted() -> None:
    """Raise ImportError if the environment has PENSTOCK_PURE=1. Called before a compiled module is imported."""
    if os.environ.get("PENSTOCK_PURE", "") not in ("", "0"):
        raise ImportError("PENSTOCK_PURE is set")
