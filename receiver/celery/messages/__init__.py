"""How Celery's messages are stored as tasks of Orbit. No I/O.

A message's *body* has the call's arguments and its steps.

conversion   converts a message into a task of Orbit, and back
concurrency  computes the concurrency key of a message
envelope     leaves the fields with default values out of a stored message
encrypted    decides which messages are encrypted, and encrypts them
large        keeps a large message in the application's database
steps        gives the steps of a canvas idempotency keys, so that one which is published twice runs once
first_sent   records when a message's work was first sent, which decides whether a revocation applies to it
values       serializes a value to carry it inside a message
"""
