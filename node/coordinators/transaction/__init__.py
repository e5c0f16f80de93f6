"""The transaction coordinator, which keeps the state of each transactional id in the internal topic __transactions.

`states` has the state of one id, `transitions` says how requests change it, `core` is the state machine of all ids of a
partition, and `coordinator` does the I/O for it.
"""
