"""Authentication, authorization and the audit log.

`authentication` identifies the caller, `decisions` evaluates ACLs, and `call_rules` lists what each gRPC method
requires. `interceptor` brings them together. Users and ACLs are in the metadata (`raft/metadata/access.py`).
"""
