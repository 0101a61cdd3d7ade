"""What only serves `exactly_once=True`, whose body runs in the transaction that stores its result.

quiet      decides whether anybody would hear the announcement of a body's success
errbacks   sends an exactly_once errback that Celery would call inline
"""
