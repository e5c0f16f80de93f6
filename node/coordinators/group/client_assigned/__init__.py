"""Classic groups with client-side assignment: a member assigns the work, and the coordinator only passes bytes on.

For short they are called client-assigned. Their records in internal/v1/offsets.proto are the `Opaque…` messages.
"""
