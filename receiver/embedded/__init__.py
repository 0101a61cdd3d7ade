"""Run an embedded Orbit: the task server as a child of this process, with its tables in the application's database.

Installing it writes the id of its queue into `receiver_state`, and it is then called *recorded*.

child     starts the server's program, which the receiver never imports, reads its answer, and gives it the MySQL login
node      keeps a node running on a socket of this process
liveness  finds out whether the node hangs
install   creates and upgrades the tables, and switches between an embedded and a separate Orbit
access    finds out which Orbit a command uses, and gives it the address and the token
commands  starts a node for a command
node_client  fetches the node's pages and metrics
hooks     its part in the core's work
"""
