"""Check a database before it is used: the settings of the server, and the structure of the tables.

The receiver and Orbit do this when they start. This package must not contain anything specific to their tables.

collations  the repair of tables that were converted to another collation (no I/O)
profiles    the kinds of servers, and the rules for their settings (no I/O)
server      compares a server's settings with these rules
tables      compares the tables with the expected structure
"""
