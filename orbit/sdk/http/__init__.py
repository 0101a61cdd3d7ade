"""HTTP connections to Orbit: its URL, the credentials, requests and answers.

Only `transport` imports httpx. The client and both kinds of WebSocket connections use this package. It must import none
of them.

transport         sends requests
pool              lends each connection to one request at a time
answer            tells Orbit's answers from those of a proxy
endpoint, paths   the base URL, and the checked parts of paths
credentials       reads credentials from a file and the environment
access            a client's token and certificate
tasks             submits and reads tasks, with one request for concurrent calls
waiting           waits until tasks have finished
"""
