"""Code that every process of this project needs: logs, output, settings, signals and shutdown.

Of this project, it imports only `orbit.network` and `orbit.files`. `.importlinter` says who may import it.

process/                a command's standard streams, signals, event loop and exit
shutdown                turns SIGTERM and SIGINT into a drain or a stop
settings, address       read environment variables and HOST:PORT
variables               the environment, with the secrets that child programs must not inherit
output                  writes data to stdout
advice                  writes suggested commands as their reader must type them
logs                    logs on stderr, by structlog
records                 passes our records to the application's `logging`
task_logs               which task is logging, and how its text is written
exceptions              inspects an exception without running its code
tracebacks              cuts the texts of an exception before they are formatted
metrics, distribution   Prometheus metrics, and the counts behind a histogram
monitor                 a small HTTP server for monitoring
progress                marks the coroutines that must not hang
frames                  finds out where another thread is
retry                   repeats a failed async call
batched_calls           combines many calls into few requests
throttle                batches work that nobody waits for
load                    how long the relay and deliveries pause while all workers are busy
recent                  caches a slow answer for a fixed time
lease_clock             a clock that goes on while the machine is suspended
garbage                 tunes garbage collection
exports, extras         lazy imports of exported names and of optional extras
"""
