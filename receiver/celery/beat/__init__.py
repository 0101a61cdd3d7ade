"""`receiver work --beat`: workers take turns at running Celery's own scheduler, and each due run is sent once.

    worker ──forks once──▶ fork server ──forks──▶ a child for each turn, which runs the scheduler

The worker holds the lease. The child commits each run: its task, its time of last run, and a check of the lease. So the
child has nothing that is not in the database, and whatever goes wrong, it is killed and the next turn loads all again.
That also settles a COMMIT that got no answer. `receiver.records.beat` has the lease and the entries.

turns           the worker's side: wait for the lease, keep it while the child works, and give it up
process         the child, and the worker's handle of it
schedulers      which of Celery's schedulers can take turns, and the class that does so
committing      makes a scheduler commit each run
in_table        keeps the state of Celery's default scheduler in `receiver_beat`
in_django       lets django-celery-beat keep its state in its own table
connections     the child's transactions
separate        lets a separate `celery beat` warn of an entry that a worker sends too
"""
