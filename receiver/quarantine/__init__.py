"""Keep the events that a receiver refused, so that a person can look at them, repair the cause and try them again.

refusal                     no I/O: what is kept about a refused event
rows                        add, list, read, discard, and request a retry
keeper                      writes refused events in the background of `receiver consume`
retry                       applies a kept event again, as if it had just arrived
resubmission                stores a kept event with an ordinary task in the place of its exactly_once body
notice                      no I/O: the task that tells Celery of a discard

Nothing here decides about an acknowledgement. A refused event stays refused, whether it could be kept or not.
"""
