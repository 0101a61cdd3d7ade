"""The command `orbit`: people use it to manage tasks, queues and subscriptions, and to start Orbit.

Data goes to stdout, one line for each object, as `name=value` or, with --json, as a JSON object. Messages go to stderr.
The exit code is 0 for success, 1 if Orbit refused or did not answer, and 2 for a wrong command or setting. In
the last case, nothing was changed.

Nothing imports this package. It must not import the server, whose commands it finds by name.

main                   the entry point
run                    runs a command with a client, and reports errors
queue, schedule, sub   the command groups of these names
worker                 `orbit worker`
task                   the group `orbit task`, and the commands that show one task
submit, many           `task submit`, for one task and for those of a file
task_list, watch       `task list` and `task watch`
repair                 `task cancel`, `resolve` and `retry`
bulk                   collects the ids of many tasks, and changes each
selection              chooses tasks by handler, cause and time
misses                 explains which of these filters select no task
resends                finds the Celery tasks whose message was sent again
task_ids, task_names   look up tasks by Celery's ids, and their names in Celery
task_options           the options that submissions and schedules share
documents              reads JSON from options and files
entries                splits a file or a pipe into JSON texts
pages                  reads paginated lists
"""
