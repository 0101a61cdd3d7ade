"""An application's tasks, each defined once. This only combines the outbox, the router, the runner and schedules.

definition    `App` and its tasks
start         what `receiver work` settles with Orbit before it starts
worker        runs the tasks beside a receiver
"""
