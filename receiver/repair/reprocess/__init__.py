"""Run a function over stored events, once for each event and run."""
