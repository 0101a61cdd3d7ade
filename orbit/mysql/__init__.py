"""Database connections and transactions, with a reliable answer to the question whether a COMMIT succeeded.

lane, transaction, times           one connection that runs one transaction at a time, and its time limits
exchange, user_statements          a transaction's texts and answers, and whether it survives an error
pool, abandoned                    lanes for many callers, and a limit on the sessions that wait for a COMMIT
allowance                          a limit on the connections that several lanes keep open together
group_commit, batch_line           commands that arrive together share one transaction
dump_fence                         whether a dump is half loaded
locks                              waiting until a backup has released its locks
statement, rows, literals          statements that are compiled once and sent as text
errors                             what an error means at each stage of a transaction
explanations                       what an error means for an operator, and what to do about it
dsn, dsn_forms                     the address of a database, also in the forms of other tools
login                              where each new connection gets a user and a password that can change
connection/                        opening a connection to a server that accepts writes, with fixed session settings
sampling/                          reading the session settings of the application's own connections
checks/                            the server's settings and the tables' structure, checked before use

The receiver and Orbit commit only through `lane`, except in Orbit's migrations. Of this project, the
package imports only `orbit.network`, `orbit.files`, `orbit.backoff` and `orbit.error_numbers`.
"""
