"""The parts of the settings that senders of tasks and help texts also need. `settings` reads all settings.

names       the receiver's default name, and the names of the settings for its database
logins      reads the DSN, whose user and password can come from Django's database backend
retention   parses the settings for how long tasks and messages are kept
"""
