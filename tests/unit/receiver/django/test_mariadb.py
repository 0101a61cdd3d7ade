from unittest.mock import Mock

import pytest
from django.core.management import CommandError

from receiver.django import tables


def test_migrate_refuses_mariadb_before_any_statement(monkeypatch):
    monkeypatch.setattr(tables, "database_alias", lambda: "default")
    editor = Mock(connection=Mock(alias="default", vendor="mysql", mysql_is_mariadb=True))
    editor.connection.introspection.table_names.return_value = []
    with pytest.raises(CommandError, match=r"MariaDB.*image: mysql"):
        tables.create_tables(3, None, editor)
    editor.execute.assert_not_called()
