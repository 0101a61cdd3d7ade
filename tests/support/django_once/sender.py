"""The site's web process: it runs each line of stdin in a transaction, with the names of tasks.py, and answers."""

import sys
from contextlib import closing
from importlib import import_module

import django
from django.db import connection, transaction

django.setup()
names = vars(import_module(f"{__package__}.tasks"))
for line in sys.stdin:
    with closing(connection), transaction.atomic():
        exec(line, names)
    print("done", flush=True)
