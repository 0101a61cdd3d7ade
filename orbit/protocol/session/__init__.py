"""The rules of one WebSocket session, without I/O: envelope, phases, ids, requests and replies, capacity, and its end.

The SDK, Orbit and the tests' fake peers use `ClientSession` and `ServerSession`. This package must not contain
anything specific to one of the two protocols: `events` and `worker` pass their definitions as data.

machine      `ClientSession` and `ServerSession`
ending       what both share: the state, and which frames are allowed
phases       a connection's phases and their transitions
frame        the envelope of all messages
body         reads and writes a body as its fields declare it
vocabulary   defines a subprotocol as data
grant        converts a lease into a deadline on the local clock
"""
