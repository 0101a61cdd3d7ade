"""The option `exactly_once`: a worker calls the task's function inside `once`, and passes it the transaction as `tx`.

call                runs the function with its receipt, or without one in an eager task
connections         chooses the connection: Django's, or else one of our own
django_transaction  the transaction of `once` on Django's connection
transaction         `tx`, for a plain function and for an async one
joining             `tx.join`
engine              SQLAlchemy's engine, connection and session on that connection
link                the connection as the function gets it, which it cannot commit
left_rows           fails a task that has written a table without rollback
parameters          no I/O: writes the parameters that a driver cannot
origins             no I/O: the keys of the tasks that the function sends
first_value         in a replay, holds a result if the function returns another value than before
stale_arguments     after a replay, stops a task whose arguments may name another row
resubmission        submits a task again that an earlier release has only handed back
records/            the SQL
previous_release    keeps a worker of 0.14.0 from running a task that has committed

`receiver.app.exactly_once` and `receiver.celery.running.exactly_once` connect their tasks with this package.
"""
