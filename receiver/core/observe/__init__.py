"""What operators and monitoring systems see of a receiver: its metrics and its problems.

monitor, tally        /metrics, /livez and /readyz of a running receiver, and the counters behind them
service               the base of a feature's loops and metrics
lag                   reports that results are late, and which type of task delays them
hangs                 whether a service hangs, so that the process needs a restart
survey                runs the checks of `receiver status`, `receiver doctor` and the dashboard
unanswered            stands in for the result of a query that has failed
problems              turns their findings into advice
failed                the one count of failed results
failure_problems      the advice for those
causes                explains the error codes of tasks
backlog, task_counts  count the deliveries and the tasks that wait in Orbit
mistakes              stores the handler's mistakes until an operator dismisses them
find                  looks up stored and failed results
search_cache          spares the dashboard from repeating slow searches

Only `mistakes` writes rows.
"""
