"""What Django finds by its name."""
