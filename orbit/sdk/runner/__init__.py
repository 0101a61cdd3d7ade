"""`WorkerRunner`: it registers and calls handlers, renews leases, reports outcomes, and drains within a time limit.

`orbit.sdk` exports its public names. This package must not import `orbit.sdk.events`.

service               `WorkerRunner` itself
registry              its handlers and settings
handlers              how a handler is registered and called
program               the runner as a program: signals, logs and exit code
worker                one run, from its start to its drain
link                  the connection: resumes attempts, announces capacity and reconnects
description           describes the worker to Orbit
submissions           submits tasks through that connection
attempts, live        all current attempts, and the state of one
pipeline              the steps of an attempt
renewals, reports     renew its lease, and report its outcome
rules                 decides what follows each of Orbit's answers (no I/O)
outcome               decides what to report after a handler has ended (no I/O)
call                  runs a handler in the worker's own process
threads, processes/   threads and child processes for sync handlers
invocation            one run of a handler's function, in any thread or process
ending                runs that function until all its work has ended
leftovers             ends what a task's coroutine was waiting for
gate                  lets a framework decide about an attempt in the worker's process
current               tells a library which attempt is running
transactions          the transactions that a library has open for an attempt
review                lets a library hand the task to an operator
health, counts        the runner's health, and its counts of attempts
lag                   names the handler that blocks the event loop
"""
