"""The consumer group members, queue workers and senders that a chaos run starts as processes, to freeze and kill.

`nursery` is a fork server: it imports everything once, and forks the members. `program` is what each member runs, with
the real Consumer. `voice` sends its messages to the runner, which writes the history (penstock.chaos.history).
"""
