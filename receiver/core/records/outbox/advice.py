"""Explain the errors of a sender's statements, which a handler can also raise. No I/O."""

from typing import Final

from orbit import error_numbers

_EXPLAINED: Final = (error_numbers.NULL_NOT_ALLOWED, error_numbers.NO_SUCH_TABLE, error_numbers.NO_SUCH_COLUMN)
_FEATURE_BY_TABLE: Final = {
    "receiver_bodies": "a message of this size",
    "receiver_revocations": "revoking a task",
    "receiver_results": "the result backend",
    "receiver_joins": "a chord",
    "receiver_members": "a chord",
}


def outbox_advice(error: BaseException, *, migrate: str = "`receiver migrate` or Django's migrate") -> str:
    """Return advice for a driver's error from the INSERT or a sender's other statements, or else an empty text."""
    # This also sees the application's own errors. Reading a text that mysqlclient could not decode kills the process.
    if error.args[:1] not in [(number,) for number in _EXPLAINED]:
        return ""
    match error.args:
        case (error_numbers.NULL_NOT_ALLOWED, str(message)) if "'request_sha256'" in message:
            return "the outbox has this key with other content: only if this is other work, give it its own key"
        case (error_numbers.NO_SUCH_COLUMN, str(message)) if "row_id'" in message:
            return f"if this was a task, the outbox is older than this release: run {migrate}"
        case (error_numbers.NO_SUCH_TABLE, str(message)) if ".receiver_outbox'" in message:
            return (
                f"the database has no outbox: use the receiver's, and run {migrate}. Without Django, a new database"
                " needs `receiver init --embedded`. If this database is a tenant's, set RECEIVER_SHARED_OUTBOX to 1"
            )
        case (error_numbers.NO_SUCH_TABLE, str(message)):
            for table, feature in _FEATURE_BY_TABLE.items():
                if f".{table}'" in message:
                    return f"{feature} needs the table {table}: run {migrate}"
    return ""
