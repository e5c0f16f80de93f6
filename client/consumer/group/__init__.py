"""Membership of a consumer group.

Pure: `member` (what the member may read, and until when), `positions` (what was handed out, is done, and is committed),
`commit_queue` (which offsets are sent next). With IO: `coordinator`, `commits`, `rebalances`,
`transaction_offsets`. `reader` combines them for the consumer.
"""
