"""Certificates for clusters whose operators have none: two authorities, and what they sign.

Only `authority`, `folder` and `pem` need the library `cryptography`, which comes with the server.
"""
