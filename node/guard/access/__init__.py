"""Who calls, what they may do, and what is written down of it.

`authentication` finds out who calls, `decisions` says what they may do, and `call_rules` says what each gRPC method
needs. `interceptor` brings them together. Users and ACLs are in the metadata (`raft/metadata/access.py`).
"""
