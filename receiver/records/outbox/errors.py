"""What MySQL's errors mean for the INSERT into the outbox, and for a sender's other statements."""

from typing import Final

_NEEDED_FOR: Final = {
    "receiver_bodies": "a message of this size",
    "receiver_revocations": "revoking a task",
    "receiver_results": "the result backend",
    "receiver_joins": "a chord",
    "receiver_members": "a chord",
}


def outbox_advice(error: BaseException, *, migrate: str = "`receiver migrate` or Django's migrate") -> str:
    """Return advice for a driver's error from one of those statements, or an empty text for any other error."""
    match error.args:
        case (1048, str(message)) if "'request_sha256'" in message:
            return "the outbox has this key with other content: only if this is other work, give it its own key"
        case (1146, str(message)) if ".receiver_outbox'" in message:
            return (
                f"the database has no outbox: use the receiver's, and run {migrate}. If this database is a tenant's,"
                " set RECEIVER_SHARED_OUTBOX to 1"
            )
        case (1146, str(message)):
            for table, feature in _NEEDED_FOR.items():
                if f".{table}'" in message:
                    return f"{feature} needs the table {table}: run {migrate}"
    return ""
