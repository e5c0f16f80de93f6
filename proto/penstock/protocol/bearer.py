"""How large a token may be, for nodes and clients."""

MAX_TOKEN = 32 * 1024
"""The longest token in characters, at every port. A provider that lists 200 groups makes tokens of about 12,000."""
MAX_HEADERS_BYTES = 2 * MAX_TOKEN
"""The limit for all headers of a request, or metadata of a call. A somewhat oversized token gets a clear error."""
