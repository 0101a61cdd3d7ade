"""Run tasks with Celery's own `Request` and tracer, so that they behave as in Celery's worker.

run             the base class that gives a message to the request and the tracer
awaiting        awaits an async task, and async hooks
aio_pool        puts Celery's tracer back in the place of celery-aio-pool's
caller_thread   runs the Django queries of an eager async task in the caller's thread
loops           the event loop on which an async task runs
errbacks        sends an errback as a task if Celery would call it inline, where it could run twice
receipts        tells `once` what it must know about the running task
enums           lets a task return a value of `once` that has enums
closure         wraps the function that a tracer calls
task_proxy      lets a tracer run another function in the place of a task
"""
