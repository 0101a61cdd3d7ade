"""What the comparison needs of a plugin, and the journal in which its callbacks are recorded."""

import threading
from collections import defaultdict

import pymysql

PLUGINS = {}


class Plugin:
    """A plugin with its own table of orders, which has the columns `id` and `state`.

    `session` is None with Django. A subclass registers itself: `class Watson(DjangoPlugin, name="watson")`.
    """

    table: str

    def __init_subclass__(cls, name=None):
        if name is not None:
            PLUGINS[name] = cls()

    def create(self, session, key):
        """Add an order in the state NEW."""
        raise NotImplementedError

    def write(self, session, key, state):
        """Change an order, in a way that involves the plugin."""
        raise NotImplementedError

    def read(self, session, key):
        """Return an order's state, as a handler reads it."""
        raise NotImplementedError

    def page(self, session, key):
        """Return an order's state, as a page reads it."""
        return self.read(session, key)

    def kept(self, session, key):
        """Return what the plugin keeps about an order, such as its history or its files."""

    def forget(self):
        """Drop what rightly grows with each call, before memory is counted."""


class Journal:
    """Records each callback with the state that another connection sees at that moment."""

    def __init__(self):
        self._lock = threading.Lock()
        self.clear()

    def connect(self, dsn):
        host, port = dsn.hosts[0]
        self._connection = pymysql.connect(
            host=host, port=port, user=dsn.user, password=dsn.password, database=dsn.database, autocommit=True
        )

    def clear(self):
        self.callbacks = defaultdict(list)
        self.announced = []

    def committed(self, table, key):
        """Return an order's state, past every framework and cache."""
        with self._lock, self._connection.cursor() as cursor:
            cursor.execute(f"SELECT state FROM {table} WHERE id = %s", (key,))
            return next((state for (state,) in cursor), None)

    def commit(self, table, key, state):
        """Change an order's state, past every framework and cache."""
        with self._lock, self._connection.cursor() as cursor:
            cursor.execute(f"UPDATE {table} SET state = %s WHERE id = %s", (state, key))

    def note(self, table, key, callback):
        self.callbacks[key].append(f"{callback} sees {self.committed(table, key)}")

    def announce(self, table, key, callback):
        """Record a callback which tells the world that a transaction is committed."""
        self.note(table, key, callback)
        self.announced.append(key)


journal = Journal()


def content(key, state):
    """Return the content of an order's file."""
    return f"order {key} is {state}".encode()


def files_of(folder, key):
    """Return the states for which an order has a file in the folder."""
    start = content(key, "")
    contents = (path.read_bytes() for path in folder.rglob("*") if path.is_file())
    return sorted(one.removeprefix(start).decode() for one in contents if one.startswith(start))
