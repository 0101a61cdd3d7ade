"""Celery's own request and tracer, which decide what a task means.

run             gives a message to both; the base of each kind of run
awaiting        awaits an async task, and async hooks
aio_pool        puts Celery's tracer back in the place of celery-aio-pool's
caller_thread   lets the caller of an eager one run its queries with Django
loops           the event loop on which an async task runs
errbacks        sends an errback as a task if Celery would call it inline, where it could run twice
receipts        what `once` must know about the running task
closure         wraps the function that a tracer calls
stand_in        lets that tracer run another function in the place of a task
"""
