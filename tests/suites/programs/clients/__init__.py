"""The programs, once for each client. Those of the Go clients are in tests/kafka/clients/go/ordinary.

They keep their client's defaults, but for three: producers wait for all in-sync replicas, new groups begin at the
earliest record, and readers of transactions read only committed records. They never repeat a call. They report a failed
send or commit and go on. Any other error ends a program, which is reported and then started again, as by a supervisor.

One process runs all programs of a client. Its argument is the bootstrap address. It reads the lines
`start WHO ROLE name=value...` and `stop WHO`, and ends with its input.

| role | settings | does, until it is stopped |
| --- | --- | --- |
| `produce` | `topic` | sends `WHO/N` to one partition after the other |
| `consume` | `topic group commit protocol assignor` | reads as a member of a group |
| `transact` | `topic id pause` | sends `WHO/N/PARTITION` to each partition, pauses, and commits; aborts every third |
| `copy` | `topic group protocol id to` | writes `WHO/VALUE` for each record, exactly once; aborts some tries |
| `search` | `topic times` | asks for the offset of each time in partition 0 |
| `read` | `topic isolation` | reads partition 0 to its end, and then ends by itself |

In a transaction that will be aborted, `aborted-` comes after `WHO/`. Each event is a line of JSON with `who` and
`kind`.

| kind | further fields | meaning |
| --- | --- | --- |
| `sending` | `value` | a record or a transaction begins |
| `acked` | `value` | it is acknowledged or committed |
| `open` | | a transaction has written its records |
| `record` | `partition key value` | a record was handled. `copy` reports it after the commit |
| `lost` | | the member has lost its partitions |
| `assignor` | | the program's own assignor was called |
| `found` | `time offset` | the answer to a search; -1 if there is none |
| `end` | | `read` has reached the end |
| `error` | `call error code text` | `call` is `run` if it ended the program. `code` is Kafka's, or 0 |
| `stopped` | | the program has ended for good |
"""
