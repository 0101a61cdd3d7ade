"""The code for WebSocket connections: one loop for both protocols, and one service for each.

`run.app` imports it. The services must not import the loop.

socket             the loop for one connection
service            the interface between the loop and a service
consumer, worker   the two services
submissions        answers a worker's own submission
paced              pushes assignments no faster than the worker reads them
notices            decides when to tell a worker about cancellations
spliced            checks stored texts before they are inserted into frames
"""
