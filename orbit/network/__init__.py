"""How connections are opened, for HTTP, WebSocket and MySQL: addresses, trusted certificates, and why one failed.

connect    connects to the first address of a host that answers
handover   hands a connected socket to the event loop
failure    explains why a connection could not be opened
trust      a client's trusted certificates, and its own
loopback   which hosts always mean this machine
gathered   combines the writes of one turn of the event loop
"""
