"""Repairs damaged batches from other replicas, in place and while the replica serves (rules 73 to 77).

Pure: `sources` (which batches of another log may stand in this one). Shells: `service` serves and reads ranges,
`copier` puts one range together and writes it, `repairer` keeps what is damaged and tries again, `gaps` makes the
placeholders for records that an operator has given up.
"""
