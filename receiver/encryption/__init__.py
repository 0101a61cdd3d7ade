"""The keys and the cipher for tasks with `encrypted=True`.

`receiver.app.encrypted` and `receiver.celery.messages.encrypted` apply them to tasks.

keys      reads the settings
cipher    encrypts, decrypts, and makes the digests by which two encrypted tasks are compared
messages  decrypts a stored message of Celery, even where Celery is not installed
logs      keeps an encrypted task's data out of what Celery and Django log
hooks     its part in the core's work
"""
