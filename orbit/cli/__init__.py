"""The command `orbit`: people use it to manage tasks, queues and subscriptions, and to start the platform.

Data goes to stdout, one line for each object, as `name=value` or, with --json, as a JSON object. Messages go to stderr.
The exit code is 0 for success, 1 if the platform refused or did not answer, and 2 for a wrong command or setting. In
the last case, nothing was changed.

Nothing imports this package. It must not import the server, whose commands it finds by name.
"""
