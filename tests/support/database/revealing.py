"""Search a database for a secret, in each encoding that this project stores."""

from base64 import b64encode, urlsafe_b64encode
from pathlib import Path

OLD_KEY, NEW_KEY = (urlsafe_b64encode(bytes([number]) * 32).decode() for number in (1, 2))


def _encoded(text):
    """A text has three forms in base64, by its place. Their ends also depend on its neighbours."""
    return [text.hex().encode(), text.hex().upper().encode(), *(b64encode(text[cut:])[:-4] for cut in range(3))]


def reveals(data, secret):
    """Whether bytes have a secret: as it is, in hexadecimal digits or base64, or in one of these within another."""
    assert len(secret) >= 16, "the forms of a shorter text also occur by chance"
    once = _encoded(secret.encode())
    return any(form in data for form in (secret.encode(), *once, *(form for one in once for form in _encoded(one))))


async def tables_with(sql, secret):
    """Return the names of the tables that reveal a secret."""
    found = []
    for table in [next(iter(row.values())) for row in await sql("SHOW TABLES")]:
        values = [value for row in await sql(f"SELECT * FROM `{table}`") for value in row.values()]
        if reveals(b"\n".join(one if isinstance(one, bytes) else str(one).encode() for one in values), secret):
            found.append(table)
    return found


async def binary_log(sql):
    """Return the bytes of the server's binary log, or None if its files are elsewhere, as in a container."""
    (row,) = await sql("SELECT @@log_bin_basename AS base")
    files = sorted(Path(row["base"]).parent.glob(f"{Path(row['base']).name}.0*"))
    return b"".join(one.read_bytes() for one in files) if files else None
