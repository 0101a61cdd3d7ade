"""An application's table, rows and statements, made from a seed."""

import enum
import itertools
import random
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import sqlalchemy as sa
from sqlalchemy.dialects import mysql


class Colour(enum.Enum):
    RED = 1
    GREEN = 2


class Tags(sa.TypeDecorator):
    impl = sa.String(100)
    cache_ok = True

    def process_bind_param(self, value, dialect):
        return None if value is None else "|".join(value)

    def process_result_value(self, value, dialect):
        return None if value is None else tuple(value.split("|"))


TEXTS = [
    "",
    "new",
    "NEW ",
    "a\nb",
    "a\\nb",
    "a_b",
    "end\\",
    "'\"`",
    "\\'; COMMIT -- ",
    "/* %s :x ? %",
    "\0\x1a",
    "é中😀",
]
BYTES = [b"", b"\\'\0", bytes(range(256))]
MOMENTS = [
    datetime.fromisoformat(one) for one in ("2024-02-29 23:59:59.999999", "1999-01-02", "2030-06-01 08:00:00.05")
]
TYPES = {
    "small": (sa.SmallInteger(), [0, -32768, 32767]),
    "integer": (sa.Integer(), [0, -1, 2**31 - 1]),
    "big": (sa.BigInteger(), [-(2**63), 2**53 + 1]),
    "unsigned": (mysql.BIGINT(unsigned=True), [0, 2**64 - 1]),
    "boolean": (sa.Boolean(), [True, False]),
    "numeric": (sa.Numeric(30, 10), [Decimal("12345678901234567890.0123456789"), Decimal("-1E-7"), Decimal("1E+3"), 2]),
    "float": (sa.Float(), [0.1, -2.5, 1e30]),
    "double": (sa.Double(), [0.1 + 0.2, 1e-300, -1.7e308, 3.0]),
    "string": (sa.String(50), TEXTS),
    "char": (sa.CHAR(50), TEXTS),
    "text": (sa.Text(), [*TEXTS, "\\'é" * 2000]),
    "exact": (sa.String(50, collation="utf8mb4_bin"), TEXTS),
    "latin": (mysql.VARCHAR(20, charset="latin1"), ["é", "E"]),
    "blob": (sa.LargeBinary(), BYTES),
    "varbinary": (sa.VARBINARY(256), BYTES),
    "date": (sa.Date(), [date(2024, 2, 29), date(1000, 1, 1), date.max]),
    "datetime": (sa.DateTime(), [*MOMENTS, datetime(2020, 1, 1, tzinfo=UTC)]),
    "precise": (mysql.DATETIME(fsp=6), MOMENTS),
    "timestamp": (mysql.TIMESTAMP(fsp=3), MOMENTS),
    "time": (mysql.TIME(fsp=6), [time.min, time.max, time(1, 2, 3)]),
    "interval": (sa.Interval(), [timedelta(0), timedelta(days=-3, seconds=5)]),
    "year": (mysql.YEAR(), [1901, 2155]),
    "bit": (mysql.BIT(12), [0, 92, 4095]),
    "enum": (sa.Enum(Colour), list(Colour)),
    "set": (mysql.SET("a", "b"), [set(), {"a"}, {"a", "b"}]),
    "uuid": (sa.Uuid(), [uuid.UUID(int=1), uuid.UUID(int=2**128 - 1)]),
    "json": (sa.JSON(), [["red"], [], {"a": TEXTS, "b": {"c": 2**60}}, "red", 1.5, False]),
    "pickle": (sa.PickleType(), [{"a": 1}, (1, "é")]),
    "tags": (Tags(), [("red",), ("a", "b\\")]),
}
"""By the name of the column, which is often a reserved word: its type, and values for it."""


class Application:
    """Two of them with the same seed do the same. Each table has all types; their order and defaults differ."""

    def __init__(self, seed):
        self.dice = random.Random(seed)
        ticks = itertools.count()

        def now():
            return MOMENTS[1] + timedelta(seconds=next(ticks))

        self.table = sa.Table(
            "things",
            sa.MetaData(),
            sa.Column("id", sa.Integer, primary_key=True),
            sa.Column("status", sa.String(20), default="new"),
            sa.Column("changed", sa.DateTime, onupdate=now),
            sa.Column("revision", sa.Integer, server_default="1", onupdate=sa.text("revision + 1")),
            sa.Column("twice", sa.Integer, sa.Computed("revision * 2")),
            *(self._column(name) for name in self.dice.sample(list(TYPES), len(TYPES))),
        )

    def _column(self, name):
        options = {}
        for option in ("default", "onupdate"):
            options[option] = self.dice.choice([None, None, self.value(name), lambda: self.value(name)])
        return sa.Column(name, TYPES[name][0], **options)

    def value(self, name):
        return self.dice.choice([*TYPES[name][1], None])

    def rows(self, count):
        """Values for some columns, the same ones in each row."""
        names = self.dice.sample(list(TYPES), self.dice.randint(1, len(TYPES)))
        return [{name: self.value(name) for name in names} for _ in range(count)]

    def row(self):
        return self.rows(1)[0]

    def condition(self):
        columns, name = self.table.c, self.dice.choice(list(TYPES))
        return self.dice.choice(
            [
                columns[name] == self.value(name),
                columns[name].in_([self.value(name), self.value(name)]),
                columns.string.contains(self.dice.choice(TEXTS), autoescape=True),
                columns.json[0].as_string() == "red",
                columns.id % 3 == self.dice.randrange(3),
            ]
        )

    def statements(self, *, many):
        """Each value once, then each kind of statement twice, with parameters. `many` allows lists of parameters."""
        table = self.table
        for turn in range(max(len(values) for _, values in TYPES.values())):
            yield table.insert(), {name: values[turn % len(values)] for name, (_, values) in TYPES.items()}
        yield table.select().order_by(table.c.id), {}
        for _ in range(2):
            key = self.dice.randint(1, 10)
            by_key = table.update().where(table.c.id == sa.bindparam("key"))
            upsert = mysql.insert(table).values({**self.row(), "id": key, "json": ["red"]})
            kinds = [
                (table.insert(), {}),
                (table.insert(), self.row()),
                (table.insert().values(self.row()), {}),
                (table.insert().values(self.rows(3)), {}),
                (upsert.on_duplicate_key_update(json=upsert.inserted.json, string=self.value("string")), {}),
                (by_key, {"key": key, **self.row()}),
                (table.update().where(self.condition()).values(self.row()), {}),
                (table.update().where(table.c.id.in_([])).values(status="never"), {}),
                (table.delete().where(self.condition(), table.c.id % 4 == 0), {}),
                (table.select().where(self.condition()).order_by(table.c.id).with_for_update(), {}),
                (sa.select(sa.func.sum(table.c.numeric), sa.func.max(table.c.date)).where(table.c.id.not_in([])), {}),
                ("SELECT * FROM things WHERE id >= :key ORDER BY id", {"key": key}),
                ("UPDATE things SET `date` = :day WHERE id = :key", {"day": self.value("date"), "key": key}),
                (r"UPDATE things SET status = 'a\nb' WHERE string LIKE 'a\_b' OR id % 7 = 0", {}),
            ]
            if many:
                kinds += [
                    (table.insert(), self.rows(4)),
                    (by_key, [{"key": number, **row} for number, row in enumerate(self.rows(3), key)]),
                    ("INSERT INTO things (string) VALUES (:string)", [{"string": one} for one in TEXTS[key:]]),
                ]
            self.dice.shuffle(kinds)
            yield from kinds
