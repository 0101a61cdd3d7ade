"""Programs that tests start as separate processes, with `python -m` or in a web server."""
