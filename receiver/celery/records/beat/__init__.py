"""The tables and SQL of `receiver work --beat`, with which the workers elect a leader that runs Celery's scheduler.

The leader's lease is unused, held, or vacant because it has expired or was released. A worker can acquire it unless it
is held, and `receiver dismiss` makes a vacant one unused.

When an entry is due, one transaction writes its tasks to the outbox, then updates the entry's row, and last locks the
lease. The lease is thus locked only briefly, and the application's code never keeps the leader from renewing it. With
django-celery-beat, the row of that library's own table comes first.

lease     the leader's lease, in `receiver_state`
entries   the rows of `receiver_beat`
"""
