"""Schedules: what callers do with them, and how their occurrences become tasks.

The routes and the node's background work use it. It must not import `web` or `run`.
"""
