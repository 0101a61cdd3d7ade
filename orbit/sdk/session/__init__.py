"""The common part of both WebSocket protocols in the SDK: the channel, requests in flight, and reconnecting.

Only `channel` imports websockets. `events`, `worker` and `runner` use this package. It must not contain anything
specific to events or tasks.

channel        one WebSocket connection
conversation   requests and their answers on a channel
supervise      reconnects when a session ends
changes        waits for a condition within one event loop
"""
