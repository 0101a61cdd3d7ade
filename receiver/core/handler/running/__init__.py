"""Runs a function of the user's handler, and what waits for the outcome of its transaction.

invoke        runs the function on the event loop or in a thread
unreturned    notices when no call returns any more
lock_advice   explains the error of `with transaction.lock(...)`
ending        tells SQLAlchemy and Django whether the transaction has committed
"""
