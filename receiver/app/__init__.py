"""`App` and `@app.task`: an application's tasks, each defined in one place.

This package only combines other parts: the outbox that submits tasks, the runner that executes them, the router that
passes their results to functions, and Orbit's schedules.

  definition       `App`
  task             one of its tasks
  options          a task's default options and its schedule
  queues           the queue names by which a process chooses its tasks
  retries          the option `retry_on`
  signatures       a task's type annotations, and whether a value would survive the trip through JSON
  exactly_once     runs the function of a task with that option inside `once`
  repetition       calls such a function again in a replay
  once             recognises a task whose whole function is inside `once`
  encrypted        encrypts the payload and the result of a task
  gate             the worker's hooks around each task, which keep a revoked task from running
  revoked          lets a worker query whether a task is revoked, or has a stored result
  ended            the outcome of a task that Orbit assigns again after a restore
  start            sets up the subscription and the schedules when `receiver work` starts
  worker           runs the worker in a thread beside the receiver
  commands/        `receiver work`, and the option --app
  metrics          counts the tasks that wait in each queue
  hooks            its part in the core's work
"""
