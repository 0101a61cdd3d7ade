"""It has no migrations, so `migrate --run-syncdb` makes its tables."""
