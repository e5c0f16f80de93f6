"""How large a token may be, for nodes and clients."""

MAX_TOKEN = 32 * 1024
"""Characters, at every port. An identity provider that lists 200 groups makes tokens of about 12,000."""
MAX_HEADERS_BYTES = 2 * MAX_TOKEN
"""All headers of a request, or all metadata of a call. A token that is somewhat too large arrives, and is told so."""
