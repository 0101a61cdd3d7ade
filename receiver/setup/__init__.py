"""What comes before the first event: create the tables, subscribe, bind, and check the database."""
