"""Find out which session settings the application's own connections have, so that a user's statements get them too.

A *sample* has the session variables of one such connection. `connection.application` decides which are taken over.

sample      reads a sample, also for the options of a DSN
sampler     decides when a sample is needed, and waits for it
frameworks  where a framework offers its own connection for the sample
"""
