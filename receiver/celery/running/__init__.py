"""Run Celery's messages in a worker's slots.

handlers       the functions that the worker calls, from a task's payload to its result
execution      calls the task with its time limits
announcing     sends an announcement, and runs the internal tasks of our result backend
announcement   runs Celery's code for an announcement
eager_hook     wraps Celery's `apply`, whenever Celery is imported
eager          prepares an eager call, which needs no worker
exactly_once   calls the function of a task with that option inside `once`
bodies         reads a large message from MySQL, where its task runs
"""
