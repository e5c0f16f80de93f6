"""A worker of a queue.

Pure: `options` (the settings, and what they need of the queue), `jobs` (a leased record), `core` (what is held and
until when, how many jobs to take, which settlements to send). Shells: `coordinator` (the calls), `reader` (combines
them for the consumer). Its process() is `processing.queue_run`.
"""
