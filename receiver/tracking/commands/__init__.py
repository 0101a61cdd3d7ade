"""The commands that show tasks.

tasks  `receiver tasks`
show   `receiver show task`
"""
