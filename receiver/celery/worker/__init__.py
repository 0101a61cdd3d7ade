"""What `receiver work` does in the place of Celery's worker, mostly in its main process.

lifecycle   follows the settings of Celery's worker, and sends its signals
tasks       gives the App a handler for each task, and functions for their results
gate        drops revoked tasks, terminates running ones, and limits rates
rates       the turns of tasks with a rate limit
bootsteps   runs the application's own steps of that worker and of its consumer
children    makes a child process look like one of Celery's pool
printing    gives what a task prints to the log
preflight   checks Celery's version and the other workers before a worker starts
"""
