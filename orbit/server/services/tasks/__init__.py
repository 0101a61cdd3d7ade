"""The operations on tasks for producers and operators: submit, read, list, cancel, resolve and retry.

`web` uses this package. It can end attempts through `services.workers`, but must not import `services.events`.

submit          accepts a task, once for each operation key
backfill        accepts one with the key of a schedule's occurrence
earlier         compares a conflicting submission with the task that has its key
read, listing   read and list tasks, and their attempts, events and manual changes
search          finds tasks, with their calls and the state of their results
celery          reads the tasks with one Celery id as one history
cancel          cancels a task
recovery        resolves or retries a task for an operator
families        locks a task and its retries for that
"""
