"""Web pages for the person on call, for receivers and nodes: who may see them, and how they look.

The pages work without JavaScript, and load nothing from other hosts. This package needs the extra `web`.

site         serves the pages, from a program's templates and the functions that fill them
access       who may see them
share        limits their share of the event loop's time
search       parses the search field
problem      what is wrong, and what to do about it
charts       the positions of a chart's bars
tracebacks   finds the application's first frame in a traceback
words        formats numbers, times and ages
"""
