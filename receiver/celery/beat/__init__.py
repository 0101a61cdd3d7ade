"""`receiver work --beat`: run Celery's scheduler ("beat") in one of the workers, and send each due run exactly once.

The workers elect a leader with a lease in MySQL. The time for which one worker holds that lease is called a turn.
An entry is one periodic task, a run is one due sending of it, and a tick is one round of the scheduler's loop.

    worker ──forks once──▶ fork server ──forks──▶ a child for each turn, which runs the scheduler

The worker holds the lease. For each due run, the child commits one transaction with the task, the entry's time of last
run, and a check of the lease. So the child has no state that is not in the database. Whatever goes wrong, it is killed,
and the next turn loads everything again. That also settles a COMMIT that got no answer. `receiver.celery.records.beat`
has the SQL for the lease and the schedule's entries.

turns           leader election in the worker: acquires, renews and releases the lease
process         the child process, and the worker's handle of it
schedulers      imports and checks the application's scheduler class, and builds the subclass that the child runs
names           keeps encrypted arguments out of the entries' names
committing      the mixin that makes a scheduler commit each run
in_table        that mixin for Celery's default scheduler, whose state it keeps in `receiver_beat`
in_django       that mixin for django-celery-beat, which keeps its state in its own table
connections     the child's MySQL transactions
status          reports the leader and its problems
separate        keeps a separate `celery beat` from sending the runs that a worker sends
"""
