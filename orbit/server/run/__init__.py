"""The processes and commands: a node, its sweeper, and the administrator's commands.

The console scripts import it. The other packages of the server must not.

cli                   `orbit serve`
app, serve            a node as an ASGI application, and uvicorn around it
startup               refuses an unfit MySQL server or unfit tables
connections, places   limits for each connection, and for their number
lease                 the setting for the length of a task's lease
sweep                 ends expired leases, and tasks that have waited too long
monitor               a node's metrics
embedded              the child process of an embedded Orbit
embedded_node         its work: a migration or a node
embedded_monitor      its pages and metrics
fence                 keeps it from writing while a dump is loaded
in_process            an embedded Orbit for one web request
admin, manage         `orbit-admin`, and its commands for credentials and names
bootstrap             creates a credential with its application and queue
command               what these commands share
"""
