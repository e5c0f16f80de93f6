"""Creates TLS certificates for clusters that have no certificate authority (CA) of their own.

One CA signs the certificates used between clients and nodes, and another those used between nodes. Only `authority`,
`folder` and `pem` need the library `cryptography`, which comes with the server.
"""
