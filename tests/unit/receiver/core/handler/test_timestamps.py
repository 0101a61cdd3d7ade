"""Which times of a statement are written as their moment."""

from datetime import UTC, datetime

import pytest

from receiver.core.handler.sql.guard import StatementGuard
from receiver.core.handler.sql.timestamps import MarkedStatement, add_marker

TABLES = {
    "orders": {"id": "int", "paid_at": "datetime", "shipped_at": "timestamp", "note": "varchar"},
    "parcels": {"id": "int", "paid_at": "timestamp", "shipped_at": "datetime"},
}
DIGITS = add_marker("'2026-01-31 08:00:00'", datetime(2026, 1, 31, 8, tzinfo=UTC))
MOMENT = "CONVERT_TZ('2026-01-31 08:00:00', '+00:00', @@SESSION.time_zone)"

# Each statement has :moment where a TIMESTAMP is meant, and :digits for any other time.
ASSIGNMENTS = [
    "UPDATE orders SET paid_at = IF(shipped_at IS NULL, :digits, paid_at)",
    "UPDATE orders SET shipped_at = IF(paid_at IS NULL, :moment, shipped_at), paid_at = :digits",
    "UPDATE orders SET shipped_at = CASE WHEN paid_at IS NULL THEN :moment WHEN id = 1 THEN paid_at ELSE :moment END",
    "UPDATE orders SET shipped_at = GREATEST(paid_at, :moment), note = :digits",
    "UPDATE orders SET note = :digits, shipped_at = :moment",
    "UPDATE `shop`.`orders` SET `shop`.`orders`.`shipped_at` = COALESCE(`paid_at`, :moment)",
    "UPDATE orders, parcels SET orders.paid_at = :digits, parcels.paid_at = :moment",
    "UPDATE orders o JOIN parcels AS p ON p.id = o.id SET p.paid_at = IFNULL(o.paid_at, :moment), o.paid_at = :digits",
    "UPDATE orders parcels JOIN parcels orders USING (id) SET parcels.paid_at = :digits, orders.paid_at = :moment",
    "INSERT INTO orders SET paid_at = :digits, shipped_at = COALESCE(paid_at, :moment)",
    "INSERT INTO orders VALUES (1, :digits, :moment, :digits), (2, LEAST(:digits, NOW()), (:moment), 'a,b')",
    "REPLACE orders (shipped_at, note) VALUE (:moment, JSON_OBJECT('at', :digits))",
    "INSERT INTO orders (id) VALUES (1) ON DUPLICATE KEY UPDATE shipped_at = IF(VALUES(paid_at), :moment, NULL)",
    "INSERT INTO orders (paid_at) VALUES (:digits) AS new ON DUPLICATE KEY UPDATE shipped_at = :moment, note = :digits",
    "INSERT INTO orders (paid_at, shipped_at) SELECT IFNULL(p.paid_at, :digits), :moment FROM parcels p",
    "INSERT INTO parcels (id) SELECT id FROM orders ON DUPLICATE KEY UPDATE paid_at = :moment",
    "INSERT INTO orders (id, shipped_at) SELECT (SELECT 1), :moment UNION SELECT 2, :moment",
]
COMPARISONS = [
    "SELECT id FROM orders WHERE shipped_at BETWEEN :moment AND :moment AND paid_at IN (:digits, :digits)",
    "UPDATE orders SET paid_at = :digits WHERE :moment > shipped_at",
    "UPDATE orders SET shipped_at = :moment WHERE COALESCE(paid_at, :digits) < :digits",
    "UPDATE orders SET paid_at = IF(shipped_at < :moment, :digits, paid_at)",
    "UPDATE orders SET note = TIMESTAMPDIFF(DAY, :moment, shipped_at), id = DATEDIFF(shipped_at, :moment)",
    "UPDATE orders SET paid_at = IFNULL((SELECT NOW() FROM parcels p WHERE p.paid_at IN (:moment, :moment)), :digits)",
    "UPDATE orders o JOIN parcels p ON p.paid_at < :moment SET o.paid_at = :digits WHERE o.shipped_at = :moment",
    "DELETE o FROM orders o, parcels p WHERE o.paid_at < :digits AND p.paid_at < :moment",
    "SELECT :digits, 'shipped_at' FROM orders",
    "SELECT shipped_at < :moment FROM orders",
    "SELECT :digits)",
]


@pytest.mark.parametrize("statement", ASSIGNMENTS + COMPARISONS)
def test_only_a_time_for_a_timestamp_becomes_its_moment(statement):
    expected = statement.replace(":digits", DIGITS)
    written = MarkedStatement(expected.replace(":moment", DIGITS), StatementGuard("").quoted_or_comment)
    tables = {name: columns for name, columns in TABLES.items() if name in written.names}
    assert written.text(tables) == expected.replace(":moment", MOMENT)
