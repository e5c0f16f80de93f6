"""Pagination for the gRPC calls that list things.

A page token encodes the last item returned, so paging stays correct while items are added and removed.
"""

import base64
from collections.abc import Sequence

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

DEFAULT_PAGE = 100
MAX_PAGE = 1000


def page(items: Sequence[str], size: int, token: str) -> tuple[Sequence[str], str]:
    """Return one page of sorted `items`, and the token for the next page or "". `size` 0 means DEFAULT_PAGE."""
    if size > MAX_PAGE:
        raise PenstockError(Reason.INVALID_ARGUMENT, f"page_size is {size}, the limit is {MAX_PAGE}")
    last_returned = decode_token(token)
    rest = [item for item in items if item > last_returned] if token else items
    page_items = rest[: size or DEFAULT_PAGE]
    return page_items, encode_token(page_items[-1]) if len(rest) > len(page_items) else ""


def encode_token(item: str) -> str:
    """Return the token for an item."""
    return base64.urlsafe_b64encode(item.encode()).decode()


def decode_token(token: str) -> str:
    """Return the item of a token. Raises INVALID_ARGUMENT."""
    try:
        return base64.b64decode(token.encode(), altchars=b"-_", validate=True).decode()
    except ValueError as error:
        raise PenstockError(
            Reason.INVALID_ARGUMENT, "page_token is invalid: use next_page_token of the previous response"
        ) from error
