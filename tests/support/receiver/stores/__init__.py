"""Variants of the receiver's `Store`, and a fake one, for tests of how events are committed."""
