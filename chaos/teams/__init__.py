"""Scenarios in which two teams share a cluster with logins: `ads` is careless and has quotas, `shop` must not notice.

`steps` has the sequence of a run, `shop` and `ads` the teams' programs, `calls` what they have in common, and `checker`
the anomalies.

The history is that of penstock.chaos.history. Its usual lines are those of `shop`. One write is added, `team_call`: a
call, or a short program that ends at its first error. It ends as `ok` or, after any error, as `info`. Its invoke has:

| field | meaning |
| --- | --- |
| role | `work`: of `shop`. `excess`: of `ads`, which may fail. `remedy`: of `ads`, which cleans up at its limits |
| what | the name of the program |
| topic, value | if it writes a record of `shop` |
| key, amount | if it adds to the usage of a quota. Bytes count once for each replica |

And these lines, of type `info`:

| f | fields |
| --- | --- |
| `teams` | prefix, quotas: {key: limit}, of `ads`; errands: the `what` of each program that `shop` repeats; |
| | readers: {name: [topic, …]}: who must get all records of which topics. It is the first line |
| `team_got` | reader, values: it has got these records |

The phase `healing` begins when `ads` ends its excesses.
"""
