"""Finds anomalies in the history of a run with two clusters. It uses only the history, and no code of the mirror.

`facts` reads the history. The docstring of each class defines an anomaly: `records` for what the target has, `groups`
for what consumers get, and `promotion` for what the mirror says and allows.
"""

from penstock.chaos.mirror.checker.check import KINDS, check, has_mirror

__all__ = ["KINDS", "check", "has_mirror"]
