"""Work on what is already stored or should be: notice a loss, replay, reprocess, verify and prune."""
