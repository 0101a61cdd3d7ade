"""Each of these migrations has the newest revision of Orbit's tables in its name."""
