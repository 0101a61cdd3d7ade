"""What `receiver work --beat` stores. A `scope` has `consumer_name` and `queue_id`.

The lease is unused, held, or vacant because it has run out or was given up. A worker can take it unless it is held, and
`receiver dismiss` makes a vacant one unused. An entry is current, or removed once the scheduler no longer has it. A
removed entry is remembered for a time, in case it comes back, and is then deleted.

A run locks its tasks' rows, then its entry, and last the lease, so the application's code never holds up a renewal.
With django-celery-beat, the row of its own table comes first.

lease     who runs Celery's scheduler, in `receiver_state`
entries   the rows of `receiver_beat`
"""
