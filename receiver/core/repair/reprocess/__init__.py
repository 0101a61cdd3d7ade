"""`receiver reprocess`: run a function over the stored events, so that each named run processes an event once.

index    groups the events by subject, and puts the subjects in order
run      the transactions that call the function and record the run's position
"""
