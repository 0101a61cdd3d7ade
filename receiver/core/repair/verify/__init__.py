"""`receiver verify` and `receiver rebuild-view`: find inconsistent rows, and rebuild views from the inbox.

rules               checks one row of the inbox against its digest and its task's view (no I/O)
reading             reads both tables page by page
examine             finds all inconsistencies between the two tables
orbit_comparison    finds results that the inbox lacks, and submitted tasks that Orbit has lost
rebuild             corrects views from the events in the inbox
"""
