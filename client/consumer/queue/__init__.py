"""The consumer as a worker of a queue, which leases single records as jobs, like a share group in Kafka.

Pure: `options` (the settings, and what they need of the queue), `jobs` (a leased record), `core` (what is held and
until when, how many jobs to take, which settlements to send), `suspects` (an idle worker for a job that must run
alone). With IO: `coordinator` (the calls), `watchdog` (the calls of a blocked event loop), `reader` (combines them for
the consumer). Its process() is `processing.queue_run`.
"""
