"""Celery tasks with `exactly_once=True`, whose body runs in the transaction that stores the result.

body               passes the message from the worker to the receiver, and calls the body there
exceptions         decides whether a body's exception means a retry, a failure or a bug
eager_transaction  the transaction of an eager call
success_listeners  finds out whether a hook or a signal needs to be told of a body's success
"""
