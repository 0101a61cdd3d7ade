"""What people and monitoring see of a receiver: metrics, problems and the page. Nothing here changes a row."""
