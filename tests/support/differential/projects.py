"""The applications whose connections a handler is compared with."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Project:
    """`options` go into SQLAlchemy's URL and the receiver's DSN, or into Django's OPTIONS.

    `on_connect` is SQL for a listener of Django's `connection_created`. `server` has global variables.
    """

    framework: str
    options: dict = field(default_factory=dict)
    on_connect: str = ""
    server: dict = field(default_factory=dict)


LAX_SERVER = {"sql_mode": ""}
UNUSUAL_SERVER = {"sql_mode": "PIPES_AS_CONCAT", "time_zone": "-03:00", "lc_time_names": "fr_FR"}
STRICT = {"init_command": "SET sql_mode = 'STRICT_TRANS_TABLES'"}
COLLATION = {"charset": "utf8mb4", "collation": "utf8mb4_unicode_ci"}
QUOTING = {"sql_mode": "TRADITIONAL,NO_BACKSLASH_ESCAPES,ANSI_QUOTES"}
SET_MANY = (
    "SET time_zone = '+05:30', sql_mode = CONCAT(@@sql_mode, ',PIPES_AS_CONCAT'), lc_time_names = 'de_DE',"
    " div_precision_increment = 8, default_week_format = 3, auto_increment_increment = 5, foreign_key_checks = 0"
)

PROJECTS = {
    "sqlalchemy": Project("sqlalchemy"),
    "sqlalchemy-strict": Project("sqlalchemy", STRICT, server=LAX_SERVER),
    "sqlalchemy-collation": Project("sqlalchemy", COLLATION),
    "sqlalchemy-quoting": Project("sqlalchemy", QUOTING),
    "sqlalchemy-init_command": Project("sqlalchemy", {"init_command": SET_MANY}),
    "sqlalchemy-server": Project("sqlalchemy", {"sql_mode": UNUSUAL_SERVER["sql_mode"]}, server=UNUSUAL_SERVER),
    "django": Project("django"),
    "django-strict": Project("django", STRICT, server=LAX_SERVER),
    "django-collation": Project("django", COLLATION),
    "django-quoting": Project("django", QUOTING),
    "django-connection_created": Project("django", on_connect=SET_MANY),
    "django-server": Project("django", server=UNUSUAL_SERVER),
}
