"""Members of consumer groups as separate processes, so that they can be frozen and killed.

`nursery` is a fork server: it imports everything once, and forks the members. `program` is what each member runs, with
the real Consumer. `voice` sends its messages to the runner, which writes the history (penstock.chaos.history).
"""
