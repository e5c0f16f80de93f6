"""The transport's logger, and its warnings about what a program asks for and does not get."""

import logging
from functools import lru_cache

LOG = logging.getLogger("penstock.client.celery")
MAX_REMEMBERED = 1_000
"""How many different warnings are remembered, so that they are not repeated."""


@lru_cache(MAX_REMEMBERED)
def warn_once(text: str) -> None:
    """Log a warning, unless this process has logged the same."""
    LOG.warning("%s", text)
