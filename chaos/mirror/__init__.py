"""Scenarios with two clusters, between which `penstock mirror` runs as a program. Nothing here imports its code.

The mirror copies topics from a source cluster to a target, like MirrorMaker. A promotion makes the target's copies
writable. `steps` has the sequence of a run, `clients` and `reading` its load and observations, `commands` the program's
arguments, and `checker` the anomalies. The faults are in penstock.chaos.faults.mirror, and the program's processes in
penstock.chaos.mirror_processes.

The history is that of penstock.chaos.history. A client's host is the name of its cluster, `source` or `target`. Senders
and transactors write the same entries as with one cluster. These writes are added:

| f | invoke | ok |
| --- | --- | --- |
| `probe` | as `send`: an attempt to write to the target before it is promoted | offset |
| `move_group` | group: one call of the command. `fail` here and below: it has refused; `info`: it was killed | |
| `promote` | force | stated: [{topic, partition, end, source_end, complete_s}, …]: what it has printed. The last |
| | | three may be null. complete_s: the copy has all records acknowledged that many seconds earlier |

And these lines, of type `ok` with `began` for reads, else `info`:

| f | fields |
| --- | --- |
| `mirror` | compacted (topics), groups: {group: [topic, …]}. It is the first line |
| `consumed` | group, records: [[topic, partition, offset, value], …]: a poll of the group's only member |
| `group_ended` | group: it has all that the final reading found, or it got nothing for long in a healthy cluster |
| `copied` | ends: [[topic, partition, end], …]: the target's, before any promotion |
| `copy_ended` | ends: the same after the promotion, before senders and transactors begin there |
| `mirror_stopped` | topic, problem: the target shows a stopped partition |
| `mirror_ended` | log, code, crashed: a process of the program has ended by itself; crashed: with a traceback |
| `source_lost` | all nodes of the source are killed |
| `final_log` | isolation, topic, partition, start, end, records: [[offset, value, key, CRC-32 of the value's bytes |
| | or null, headers, timestamp], …]: a whole partition, when nobody writes any more |
| `final_read` | every partition of the process's cluster has its `final_log` |
"""
