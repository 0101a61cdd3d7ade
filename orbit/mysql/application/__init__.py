"""Give a user's statements the session settings that they have on the application's own connections.

A *sample* has the session variables of one such connection.

session     no I/O: which variables are taken over, and the statements that switch to them and back
sample      reads a sample, also for the options of a DSN
sampler     decides when a sample is needed, and waits for it
frameworks  where a framework offers its own connection for the sample
"""
