"""The HTTP and WebSocket interfaces of Orbit: authentication, requests, answers and errors.

`run` imports it. It must not contain SQL or rules about tasks. These belong to `services` and `decide`.

http/       the HTTP interface
sessions/   the WebSocket connections
pages/      the operator's page
auth        authenticates a request by its bearer token
documents   parses a request's body
errors      the error responses
"""
