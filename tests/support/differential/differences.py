"""Where a handler differs from the application's own connection, and why. The manual has them too."""

from fnmatch import fnmatchcase
from importlib.metadata import version
from typing import NamedTuple

from packaging.specifiers import SpecifierSet

PYMYSQL = version("PyMySQL")


class Difference(NamedTuple):
    """`step`, `project` and `driver` are patterns. `in_handler` is a text that only the handler's outcome has.

    `pymysql` has the versions of PyMySQL that show it. The receiver uses that package beside any driver.
    """

    step: str
    in_handler: str
    reason: str
    project: str = "*"
    driver: str = "*"
    pymysql: str = ""


ROW_BY_ROW = "The driver sends each row alone, which is slow, and leaves other gaps between AUTO_INCREMENT ids."
DOUBLED = "The driver leaves `%%` doubled after VALUES."
AS_BINARY = "Bytes are sent as binary, as aiomysql does."

DIFFERENCES = [
    # The transaction is the receiver's.
    Difference(
        "*: setting: isolation",
        "READ-COMMITTED",
        "Another level sees old rows and locks gaps. Django has this one by default.",
        project="sqlalchemy*",
    ),
    Difference("*: set_session", "NotAllowed", "Other results share the session."),
    Difference(
        "text: error_without_savepoint",
        "IntegrityError 1062",
        "A result must not be acknowledged without a write that has failed unnoticed.",
    ),
    # Released handlers rely on these.
    Difference("*: value: a zone in TIMESTAMP", "31, 4, 0", "The drivers drop the zone, and so store another moment."),
    Difference("text: value: a zone in DATETIME", "31, 4, 0", "An SQL string in `execute` stores UTC."),
    Difference("text: empty_list", "-> 0", "`execute` runs once for each dict. SQLAlchemy misses the parameters."),
    Difference("*: setting: GROUP_CONCAT", "3002", "MySQL's default cuts the text after 1,024 bytes."),
    Difference("*: many: upsert with an alias", "", ROW_BY_ROW, driver="mysqlclient"),
    Difference("*: many: upsert with an alias", "", ROW_BY_ROW, pymysql="<1.2"),
    Difference(
        "*: many: upsert with LAST_INSERT_ID",
        "",
        "The last row is sent alone, so that LAST_INSERT_ID() is its id, as after a loop.",
    ),
    # Faults of the drivers.
    Difference("*: many: upsert with a parameter", "", "The drivers fill in no parameter after VALUES, and fail."),
    Difference("*: many: upsert with a percent sign", "'2030-01'", DOUBLED, driver="mysqlclient"),
    Difference("*: many: upsert with a percent sign", "'2030-01'", DOUBLED, pymysql="<1.2.4"),
    Difference(
        "cursor: single_percent_sign_in_upsert",
        "'2030-01'",
        "PyMySQL raises TypeError. Its earlier versions and mysqlclient accept it, so released code has it.",
        driver="PyMySQL",
        pymysql=">=1.2.4",
    ),
    Difference("*: value: a memoryview", "b'abc'", "The drivers store '<memory at 0x...>'."),
    Difference(
        "*: value: bytes as a number",
        "(4, 12)",
        "PyMySQL writes b'12' as X'3132', which MySQL reads as 12594.",
        driver="PyMySQL",
        pymysql=">=1.2.3",
    ),
    Difference(
        "*: duration: negative",
        "-00:30:00.000001",
        "PyMySQL only gives the hours a sign.",
        driver="PyMySQL",
        pymysql="<1.2.3",
    ),
    Difference(
        "*: in_list",
        "(1,), (2,)",
        "In a list, PyMySQL escapes with backslashes despite NO_BACKSLASH_ESCAPES.",
        project="*-quoting",
        driver="PyMySQL",
        pymysql="<1.2.4",
    ),
    Difference(
        "cursor: time_beyond_a_day",
        "goes on",
        "Django cannot read it as a `time`, and after that error, PyMySQL loses its connection.",
        project="django*",
        driver="PyMySQL",
    ),
    Difference(
        "*: setting: collation",
        "utf8mb4_unicode_ci",
        "SQLAlchemy sends SET NAMES after connecting, and so undoes the `collation` of its own URL.",
        project="sqlalchemy-collation",
    ),
    # The receiver has its own driver, whichever the application uses.
    Difference("*: value: bytes as JSON", "OperationalError 3144", AS_BINARY, "sqlalchemy*", driver="mysqlclient"),
    Difference("*: value: bytes as JSON", "OperationalError 3144", AS_BINARY, "sqlalchemy*", pymysql="<1.2.3"),
    Difference(
        "*: value: bytes as JSON",
        '{"a": 1}',
        "PyMySQL sends bytes as binary. Its earlier versions and mysqlclient do not, and neither does Django's cursor.",
        project="django*",
        driver="PyMySQL",
        pymysql=">=1.2.3",
    ),
    Difference("*: error: no default", "OperationalError 1364", "PyMySQL chooses the class.", driver="mysqlclient"),
    Difference(
        "cursor: missing_parameter", "TypeError", "PyMySQL chooses the class.", driver="mysqlclient", pymysql="<1.2.3"
    ),
    Difference(
        "cursor: catch_driver_error",
        "IntegrityError 1062",
        "Only Django tells the receiver which driver's exceptions the code expects.",
        project="sqlalchemy*",
        driver="mysqlclient",
    ),
]


def listed_difference(step, project, driver):
    """Return the entry for a step, or None."""
    for difference in DIFFERENCES:
        patterns = difference.step, difference.project, difference.driver
        if all(map(fnmatchcase, (step, project, driver), patterns)) and PYMYSQL in SpecifierSet(difference.pymysql):
            return difference
    return None
