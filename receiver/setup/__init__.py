"""What comes before the first event: create and migrate the tables, subscribe, bind, and check the database."""
