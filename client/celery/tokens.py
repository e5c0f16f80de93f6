"""Keeps the token in a broker's URL out of what Celery shows. It changes no connection, and no other broker's URL.

Celery hides a URL's password only in some places. It shows that of Django's `CELERY_BROKER_URL` in `inspect conf` and
`celery report`.
"""

import re
import sys
from collections.abc import Callable
from functools import wraps
from typing import Any

from penstock.client.celery.settings import SCHEME

MASK = "********"
_TOKEN = re.compile(rf"(\b{SCHEME}://[^:;/]*:)[^;/]+(?=@)", re.IGNORECASE)
_hiding: set[Callable[..., Any]] = set()
"""The functions that have replaced Celery's."""


def adapt() -> None:
    """Adapt the parts of Celery that this process has loaded. Each new transport calls this."""
    _hide_in(sys.modules.get("celery.app.utils"), "filter_hidden_settings")


def hide(value: Any) -> Any:
    """Return a value without the tokens of its URLs, also of those in its lists and dicts."""
    if isinstance(value, str):
        return _TOKEN.sub(rf"\1{MASK}", value)
    if type(value) in {list, tuple}:
        return type(value)(map(hide, value))
    if type(value) is dict:
        return {key: hide(one) for key, one in value.items()}
    return value


def _hide_in(owner: object, name: str) -> None:
    if (shows := getattr(owner, name, None)) is not None and shows not in _hiding:
        hiding = wraps(shows)(lambda *arguments, **options: hide(shows(*arguments, **options)))
        _hiding.add(hiding)
        setattr(owner, name, hiding)
