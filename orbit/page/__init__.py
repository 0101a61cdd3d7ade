"""Web pages for the person on call, for receivers and nodes: who may see them, and how they look.

The pages work without JavaScript, and load nothing from other hosts. `site` serves them; a program gives it its
templates and the functions that fill them. `share` keeps them from taking the time of the process's work. `tracebacks`
finds the frame at which a traceback opens. It needs the extra `web`.
"""
