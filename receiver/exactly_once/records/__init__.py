"""The SQL of `exactly_once`."""
