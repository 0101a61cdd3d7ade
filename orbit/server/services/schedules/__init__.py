"""Schedules: what callers do with them, and how their occurrences become tasks.

The routes and the node's background work use it. It must not import `web` or `run`.

manage   declares, shows, pauses, runs and deletes schedules
fire     turns due occurrences into tasks
"""
