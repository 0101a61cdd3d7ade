"""How Celery's messages are stored as tasks of Orbit. No I/O.

conversion   a message as a task of Orbit, and back
concurrency  the concurrency key of a message
envelope     leaves the unused members out of a stored message
encrypted    decides which messages are encrypted, and stores them so
large        keeps a large message in the application's database
steps        recognises a step that Celery publishes again
first_sent   when the work of a message was sent, which decides whether a revocation is meant for it
values       carries a value, such as that of an exactly_once body, inside a message
"""
