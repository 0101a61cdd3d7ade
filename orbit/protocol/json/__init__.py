"""Strict JSON with size limits and exact numbers, and the kinds of values in it.

All protocols use it. It must not contain anything specific to frames, events or requests.

strict      parses strict JSON, and writes canonical JSON
members     checks the members of an untrusted object
values      identifiers, counters, times, names and secrets
typed       reads values as people type them
enums       enums to which a newer Orbit can add values
decoding    reads a payload or result into a user's type
hints       inspects such a type
unset       carries which fields of a Pydantic model were never set
fractions   reads a fraction as a Decimal that is written back as a number
"""
