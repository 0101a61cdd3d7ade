"""What `receiver work --beat` stores."""
