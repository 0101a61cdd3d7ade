"""The table that all steps work on. Its collation is not the server's, as in a project that began with MySQL 5.7."""

THINGS = """
CREATE TABLE things (
    id INT AUTO_INCREMENT PRIMARY KEY,
    code VARCHAR(20) UNIQUE,
    n INT NOT NULL DEFAULT 0,
    note TEXT,
    price DECIMAL(20, 6) CHECK (price > -1),
    data BLOB,
    doc JSON,
    moment DATETIME(6),
    stamp TIMESTAMP(6) NULL,
    clock TIME(6)
) COLLATE utf8mb4_unicode_ci
"""


def create(cursor):
    cursor.execute(THINGS)
    cursor.execute("CREATE TABLE labels (name CHAR(9) PRIMARY KEY)")  # only for the error of a missing value


def reset(cursor):
    cursor.execute("DELETE FROM labels")
    cursor.execute("TRUNCATE things")
    cursor.execute("INSERT INTO things (code, n, note) VALUES ('a', 1, 'new'), ('b', 2, '100%'), ('7', 3, NULL)")


def read(cursor):
    cursor.execute("SELECT * FROM things ORDER BY id")
    return [repr(row) for row in cursor]
