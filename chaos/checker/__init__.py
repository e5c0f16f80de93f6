"""Finds anomalies in the history of a run: things that must never happen in a correct cluster.

`check(path)` reads a history (penstock.chaos.history) once into Facts, which are columns of numbers, runs each check of
the registry, and returns a Verdict. It uses only the history. Each anomaly is proven from the history's fields alone.
That relies on the history's contract: a process is one client, which either runs its operations one at a time, or
records its writes in the order in which it passes them to the client library.

- Data: `data`, `missing`, `torn`. Deleted records: `starts`, `keys`. Order: `polling`, `sending`. Watermarks:
  `watermarks`. Leader epochs: `epochs`. Metadata: `elections`, `changes`. Groups: `groups`, `group_offsets`.
  Transactions: `transactions`. Queues: `jobs`, `leases`. Health and lasting faults: `liveness`.
- To add an anomaly, write a class and add it to `registry`. To read a new function of the history, add a handler to
  `ingest._handlers`.
"""

from penstock.chaos.checker.check import check
from penstock.chaos.checker.registry import KINDS
from penstock.chaos.checker.verdict import Anomaly, Operation, Verdict
from penstock.chaos.history import HistoryError

__all__ = ["Anomaly", "HistoryError", "KINDS", "Operation", "Verdict", "check"]
