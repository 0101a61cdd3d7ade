"""The checks of `receiver doctor`.

check        the result of a check
collations   the statements that repair converted tables
database     the server, the account and the tables of a receiver
first_time   what a project needs that uses `first_time` without an Orbit
routing      the models that Django writes to another database
"""
