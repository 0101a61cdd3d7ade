"""What only serves `exactly_once=True`, whose body runs in the transaction that stores its result.

body       hands the message back, and calls the body
answers    what the body's exception means
pending    notices changes that a body leaves in the application's session
plain      the transaction of an eager call
quiet      decides whether anybody would hear the announcement of a body's success
"""
