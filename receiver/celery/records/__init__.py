"""The SQL of Celery's own tables.

beat/    which worker runs the scheduler, and its entries
control  the commands and replies of remote control
"""
