"""Run an embedded Orbit: the task server as a child of this process, with its tables in the application's database.

The alternative is a separate Orbit, which is deployed on its own. A running server process is called a node.

child     starts the server's program, which the receiver never imports, reads its answer, and gives it the MySQL login
node      keeps a node running on a socket of this process
halt      ends this process when a backup is restored into the database
install   creates and upgrades the tables, and switches between an embedded and a separate Orbit
access    finds out which Orbit a command uses, and gives it the address and the token
"""
