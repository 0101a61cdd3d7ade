"""What operators and monitoring systems see of a receiver: its metrics, its problems and its tasks.

monitor, tally        /metrics, /livez and /readyz of a running receiver, and the counters behind them
hangs                 whether a service hangs, so that the process needs a restart
survey                runs the checks of `receiver status`, `receiver doctor` and the dashboard
unanswered            stands in for the result of a query that has failed
permissions           says what was left out for lack of a permission
problems              turns their findings into advice
outbox_problems       that advice for the outbox
flow_problems         that advice for chords, and for tasks that wait for others
backlog, task_counts  count the deliveries and the tasks that wait in Orbit
beat                  which worker runs Celery's scheduler
mistakes              stores the handler's mistakes until an operator dismisses them
find                  looks up stored and failed results
messages              looks up the messages of `first_time`
search_cache          spares the dashboard from repeating slow searches
embedded_node         fetches the pages and metrics of an embedded Orbit
stalls/, tasks/       the search for stalled flows, and the lists of tasks

Only `mistakes` and `beat` write rows.
"""
