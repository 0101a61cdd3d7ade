"""The private names of libraries that the product calls, sets or overrides.

Most of these libraries have no upper bound, and can drop such a name in any version. An override or an assignment
would then lose its effect without an error.
"""

import ast
import pkgutil
import re
from collections import namedtuple
from importlib.machinery import PathFinder
from inspect import signature
from pathlib import Path

import pytest
from celery import Celery

from tests.support.checkout import ROOT

# By the module that defines them. Its source is read, because many of them only exist on an instance that is in use.
OF_LIBRARIES = {
    "aiomysql.connection": """_affected_rows _check_packet_is_eof _execute_command _get_descriptions
        _get_server_information _host _next_seq_id _open_connection _open_unix_connection _port _read_packet
        _read_query_result _read_rowdata_packet _reader _request_authentication _result _secure _ssl_context
        _process_auth _server_auth_plugin _unix_socket _writer""",
    "alembic.autogenerate.api": "_name_filters",
    "asyncio.base_events": "_default_executor",
    "asyncio.selector_events": "_close_self_pipe _make_self_pipe _selector _ssock",
    "asyncio.tasks": "_done_callback",
    "asyncio.streams": "_buffer _maybe_resume_transport",
    "billiard.process": "_identity",
    "celery._state": "_get_active_apps _task_stack get_current_worker_task",
    "celery.app.autoretry": "_orig_run",
    "celery.app.task": "__trace__",
    "celery.backends.base": """_call_task_errbacks _delete_group _forget _get_result_meta _get_task_meta_for
        _restore_group _save_group _store_result _strip_prefix""",
    "celery.beat": "_heap _when",
    "celery.local": "_get_current_object",
    "celery.utils.threads": "__ident_func__",
    "concurrent.futures.thread": "_threads",
    "django.db.backends.utils": "_execute_with_wrappers",
    "django.db.models.base": "_default_manager",
    "django.db.models.options": "_meta",
    "django.db.transaction": "_from_testcase",
    "django.utils.connection": "_connections",
    "django.utils.functional": "_proxy____cast",
    "django_celery_beat.schedulers": "_default_now _dirty _schedule",
    "django_tasks.base": "_return_value",
    "flask_sqlalchemy.extension": "_app_engines",
    "kombu.transport.virtual.base": "_get _inplace_augment_message _lookup _purge",
    "multiprocessing.process": "_identity",
    "pydantic.main": "__pydantic_decorators__ __pydantic_root_model__",
    "pymysql.connections": """_auth_plugin_name _execute_command _process_auth _read_packet _read_timeout
        _request_authentication _result _secure""",
    "pymysql.cursors": "_clear_result _do_get_result _get_db _result",
    "sqlalchemy.connectors.asyncio": "_async_soft_close",
    "sqlalchemy.dialects.mysql.base": """_backslash_escapes _json_deserializer _json_serializer
        _requires_alias_for_on_duplicate_key _support_default_function _support_float_cast""",
    "sqlalchemy.engine.base": "_has_events",
    "sqlalchemy.engine.default": "_type_memos",
    "sqlalchemy.event.base": "_join",
    "sqlalchemy.orm.session": "_Session__binds _autoflush _connection_for_bind _connections _flushing _prepare_impl",
    "sqlalchemy.pool.base": "_close_special",
    "sqlalchemy.sql.dml": "_multi_values _post_values_clause",
    "sqlalchemy.sql.selectable": "_for_update_arg",
    "traceback": "_str",
    "uvicorn._types": "ASGISendEvent",
}
# These are imported, because Python may implement them in C.
OF_PYTHON = {
    "_queue": "Empty SimpleQueue",
    "asyncio": "_enter_task _get_running_loop _leave_task _set_running_loop",
    "asyncio:Task": "_callbacks _fut_waiter",
    "functools": "_lru_cache_wrapper",
    "multiprocessing.util": "_run_after_forkers",
    "sys": "_current_frames _getframe",
    "typing:Protocol": "_is_protocol",
    "warnings": "_warn_unawaited_coroutine",
}
MADE_PUBLIC = {"_Session__binds": "binds"}
"""The product works with either name."""
PUBLIC_DESPITE_THE_UNDERSCORE = {"_exit", "_name_", "_value_", *dir(namedtuple("Row", ""))}


def defined_in(node, owner=""):
    """Yield the names that a piece of source defines or assigns, mangled as in the class `owner`."""
    match node:
        case ast.ClassDef():
            owner = node.name
        case (
            ast.FunctionDef(name=name)
            | ast.AsyncFunctionDef(name=name)
            | ast.Name(id=name, ctx=ast.Store())
            | ast.Attribute(attr=name, ctx=ast.Store())
        ):
            yield f"_{owner.lstrip('_')}{name}" if name.startswith("__") and not name.endswith("__") else name
    for child in ast.iter_child_nodes(node):
        yield from defined_in(child, owner)


def source_of(module):
    """Nothing is imported, because Django's modules would need settings."""
    package, *rest = module.split(".")
    origin = Path(PathFinder.find_spec(package).origin)
    return (origin.parent.joinpath(*rest).with_suffix(".py") if rest else origin).read_text()


def marks_of(module):
    """The names of these libraries are also needed in their lowest versions."""
    return pytest.mark.lowest if module.startswith(("billiard.", "celery.", "kombu.", "uvicorn.")) else ()


@pytest.mark.parametrize("module", [pytest.param(module, marks=marks_of(module)) for module in OF_LIBRARIES])
def test_a_library_still_has_its_names(module):
    defined = set(defined_in(ast.parse(source_of(module))))
    assert [name for name in OF_LIBRARIES[module].split() if defined.isdisjoint({name, MADE_PUBLIC.get(name)})] == []


@pytest.mark.parametrize("owner", OF_PYTHON)
def test_python_still_has_its_names(owner):
    assert set(OF_PYTHON[owner].split()) - set(dir(pkgutil.resolve_name(owner))) == set()


def test_a_task_of_celery_still_has_the_signature_of_its_function():
    """Celery sets this name through a dictionary, so its source does not show it."""
    with Celery(set_as_current=False) as app:

        @app.task(shared=False)
        def errback(request, exc, traceback): ...

        assert list(signature(errback.__header__).parameters) == ["request", "exc", "traceback"]


def test_each_private_attribute_that_the_product_does_not_define_is_listed():
    """An override or an assignment looks like a name of our own, so its author must add it to the list."""
    source = "".join(path.read_text() for package in ("orbit", "receiver") for path in (ROOT / package).rglob("*.py"))
    used = set(re.findall(r"\.(_[A-Za-z]\w*)\b(?! import)", source))
    targets = " ".join(line.rpartition(" = ")[0] for line in source.splitlines())
    ours = {*re.findall(r"def (_\w+)", source), *re.findall(r"  (_\w+): ", source), *re.findall(r"\b_\w+", targets)}
    listed = " ".join([*OF_LIBRARIES.values(), *OF_PYTHON.values()]).split()
    assert used - ours - set(listed) - PUBLIC_DESPITE_THE_UNDERSCORE == set()
