"""Get a real MySQL server, in the first way that works.

`orbit.sandbox` exports the public names. This package only knows servers and databases, not Orbit.

obtain          tries the ways, and reports which one worked
sources         decides which ways to try, and in which order (no I/O)
container       MySQL in Docker
reaper          removes the containers of a process that has ended
debian, conda   download MySQL from these sources
mysqld          runs a local mysqld, which tests can kill, pause and restart
server          a running server's databases and accounts
cache           the folder for programs, templates and running servers
ports           loopback ports for the servers
systems         the command that installs MySQL on this system
versions        recognises MySQL, MariaDB and their versions (no I/O)
"""
