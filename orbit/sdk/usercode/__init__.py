"""The functions that users write, for workers and for events: what they may be, return and raise.

Their code can do anything, so nothing here trusts it. This package must not know the connections to Orbit.

named         finds an object by `package.module:name`
functions     inspects a function and what it returns
definitions   warns of a function that probably has a mistake
compiled      reads a module's code without running it
results       writes a payload or result as JSON
standins      turns subclasses and stand-ins into plain values
amend         corrects the JSON of msgspec and Pydantic
changes       finds the part of a value that JSON would change
exceptions    what logs say about a user's exception
forks         child processes that a handler forks
django        sets Django up in a worker, and looks after its connections
"""
