"""Which statements of a handler may be sent."""

import pytest

from receiver.core.handler.sql.guard import NotAllowed, StatementGuard, is_write


def check(guard, sql, inside=()):
    return guard.check(sql, guard.code_of(sql), inside)


@pytest.mark.parametrize(
    "sql",
    [
        "update orders SET note = 'a; COMMIT';",
        "/* DROP */ (SELECT 1) -- ; COMMIT",
        r"INSERT INTO notes VALUES ('it\'s; INTO OUTFILE')",
        "SET @a = IF(1, 2, 3), @b = 4",
    ],
)
def test_a_statement_that_cannot_commit_passes(sql):
    assert check(StatementGuard(""), sql) is None


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("commit", "the receiver ends the transaction"),
        ("/* a */ TRUNCATE orders", "DDL commits"),
        ("CALL p()", "a procedure can commit"),
        ("SET @a = 1, autocommit = 1", "only @variables"),
        ("SELECT 1; COMMIT", "several statements"),
        ("SELECT 1 INTO OUTFILE 'a'", "a file cannot be rolled back"),
        ("SELECT 1 /*! ; COMMIT */", "without the comment"),
        ("LOCK TABLES orders WRITE", "must be a query"),
        ("ROLLBACK TO earlier", "not set for this event"),
        ("ROLLBACK TO `before call`", "the receiver ends the transaction"),
    ],
)
def test_any_other_is_refused_with_its_reason(sql, reason):
    with pytest.raises(NotAllowed, match=reason):
        check(StatementGuard(""), sql)


def test_the_sql_mode_decides_where_a_string_ends():
    sql = r"SELECT '\'; COMMIT -- '"
    assert check(StatementGuard(""), sql) is None
    with pytest.raises(NotAllowed, match="several statements"):
        check(StatementGuard("NO_BACKSLASH_ESCAPES"), sql)


def test_a_savepoint_undoes_only_writes_from_inside_it():
    guard = StatementGuard("")
    savepoint = check(guard, "SAVEPOINT a")
    check(guard, "DELETE FROM orders", [savepoint])
    check(guard, "ROLLBACK TO a")
    check(guard, "DELETE FROM orders")
    with pytest.raises(NotAllowed, match="another task"):
        check(guard, "ROLLBACK TO a")
    assert savepoint.rollbacks == 1


def test_a_released_savepoint_is_gone():
    guard = StatementGuard("")
    savepoint = check(guard, "SAVEPOINT a")
    check(guard, "RELEASE SAVEPOINT a")
    with pytest.raises(NotAllowed, match="was not set"):
        check(guard, "ROLLBACK TO a")
    assert savepoint.rollbacks == 0


def test_variables_and_locks_are_reset():
    guard = StatementGuard("")
    check(guard, "SELECT @b := GET_LOCK('a@b', 0), @`a a`, @@time_zone")
    assert guard.reset_statements() == ["DO RELEASE_ALL_LOCKS()", "SET @`a a` = NULL, @b = NULL"]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("/* SELECT */ replace INTO a VALUES (1)", True),
        ("WITH a AS (SELECT 1) DELETE FROM b", True),
        ("WITH a AS (SELECT 1) SELECT * FROM b FOR UPDATE", False),
        ("SELECT 'INSERT'", False),
    ],
)
def test_writes_are_told_from_reads(sql, expected):
    assert is_write(sql) is expected
