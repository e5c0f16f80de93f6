"""Scenarios in which a cluster is backed up under faults, lost, and restored, all by the program `penstock backup`.

penstock.chaos.bank describes the application. `steps` has the sequence of a run, `programs` and `kafka_teller` its
clients, `interrupted` the faults of a backup, `reading` the observations, and `checker` the anomalies.

The history is that of penstock.chaos.history, with the `send` lines of the first cluster. These writes are added. Each
is a call of the command: `fail` if it has failed, with crashed: whether with a traceback, and `info` if it was killed.

| f | invoke | ok |
| --- | --- | --- |
| `backup_create` | upset: what is done to it; positions: as below, just before; {} if unknown | backup, restore_point |
| `backup_list` | | backups: {name: whether it is a restore point} |
| `backup_restore` | backup; resident: the values of the topic that the cluster has already | backup, restore_point |

And these lines, of type `info`:

| f | fields |
| --- | --- |
| `backups` | wanted: how many backups are to be made; archive: the number of that topic's keys. It is the first line |
| `program_failed` | message: a program starts again after this error |
| `contents` | backup; stage: `restored`, or `resumed` when the programs have handled all orders and some new ones; |
| | orders: [[value, …], …], by partition and offset; positions: {program: [offset, …]}, by partition, below which |
| | it is done; entries: {key: [order, …]}; balances: {account: [cents, transfers]}; latest: {key: offset}, of all |
| | keys of `balances`; oldest: the lowest offset there; archive and resident: as above |
"""
