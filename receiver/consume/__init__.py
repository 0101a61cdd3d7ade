"""The receiver's main loop: take deliveries from Orbit, store their events, and tell Orbit the outcome of each.

run           connects the receiver's parts, and runs them until shutdown
deliveries    stores the events of a batch of deliveries, and acknowledges or releases each
own_retries   handles functions that decide about their retries themselves, such as `exactly_once` Celery tasks
early_retry   retries failed events ahead of their backoff, once the cause may be fixed
demo          the command `receiver demo`
"""
