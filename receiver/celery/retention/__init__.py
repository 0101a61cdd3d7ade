"""Delete the old rows of Celery's tables.

cleaner    when the other two run
expiry     the result backend's expired rows
leftovers  large messages, revocations and control messages
"""
