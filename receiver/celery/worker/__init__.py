"""What `receiver work` does in the place of `celery worker`, mostly in its main process.

lifecycle   applies the settings of Celery's worker, and sends its signals
tasks       registers a handler for each Celery task, and the functions for their results
user_functions  tells the application's result functions from ours
gate        drops revoked tasks, terminates running ones, and applies rate limits
rates       decides when a task with a rate limit may start
bootsteps   runs the application's own bootsteps
children    makes a child process look like one of Celery's prefork pool
printing    redirects what a task prints to the log
preflight   checks Celery's version and the other workers before a worker starts
"""
