"""The Django migrations for the tables of an embedded Orbit. Each name ends with the newest revision of those."""
