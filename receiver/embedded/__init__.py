"""An Orbit whose tables are in the receiver's database, and whose node is a child of this process.

child     starts the server's program, which the receiver never imports, reads its answer, and gives it the login
node      keeps a node running on a socket of this process
halt      ends this process when the database goes back
install   creates and upgrades the tables, and changes between an embedded and a separate Orbit
access    finds out which Orbit a command uses, and gives it the address and the token
"""
