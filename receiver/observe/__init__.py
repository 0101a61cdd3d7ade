"""What people and monitoring see of a receiver: metrics, problems and the page. Only `mistakes` writes rows."""
