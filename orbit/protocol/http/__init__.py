"""The request and response bodies of the HTTP interface, as structs.

The SDK's client and Orbit's routes use it. It must not import the WebSocket protocols.

tasks                the basic requests and responses, and the conventions for all others
batch                requests for many tasks at once
submission           validates a submitted task, and compares two submissions
history              a task's attempts, events and manual changes
search               lists and figures that count a task and its retries as one
causes               why tasks have failed or need review
celery               what a Celery id stands for
due                  the tasks that wait for a worker
removal              requests to remove old tasks
schedules, workers   a queue's schedules and workers
changes              changes of a subscription's settings
closing              the request that closes a subscription
acknowledged         what was acknowledged since a checkpoint
replay               reading frozen events again
failures             deliveries that were released with a cause
unattended           decides whether any consumer takes a subscription's deliveries
permissions          what a credential may do
on_behalf            the header that names the person for whom a caller acts
convert, patterns    read JSON as a struct, with readable errors that contain no data
"""
