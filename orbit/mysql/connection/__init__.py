"""Open a connection to MySQL, with deadlines, to a server that accepts writes, and with fixed session settings.

`lane` and `transaction` use this package. It must not contain anything about transactions.

dial             opens a lane's connection
blocking         a connection for code without an event loop
tls              whether a connection is encrypted, and may send a password as clear text
primary, hosts   recognise the primary, and remember which host it is
session          the session variables of every connection, with their reasons
application      the session variables for a user's statements (no I/O)
keepalive        keeps an idle connection open
driver           all use of aiomysql's internals
results          reads rows in MySQL's text protocol
"""
