"""A small shop that has Orbit charge its orders."""
