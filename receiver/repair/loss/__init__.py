"""Notice that the database went back to an earlier state, and has lost events that were acknowledged."""
