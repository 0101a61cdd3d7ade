"""The parts of the settings that need no handler, as for senders of tasks and help texts. `settings` reads all.

names         the receiver's default name, and the names of the settings for its database
logins        reads the DSN, whose user and password can come from Django's database backend
tls           warns if the connection to the database is not protected
connections   the limit of connections, and an embedded node's share of it
retention     parses the settings for how long tasks and messages are kept
"""
