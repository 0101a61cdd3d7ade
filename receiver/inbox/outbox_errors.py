"""What MySQL's errors mean for the INSERT into the outbox."""


def outbox_advice(error: BaseException, *, migrate: str = "`receiver migrate` or Django's migrate") -> str:
    """Return advice for a driver's error from the INSERT into the outbox, or an empty text for any other error."""
    match error.args:
        case (1048, str(message)) if "'request_sha256'" in message:
            return "the outbox has this key with other content: only if this is other work, give it its own key"
        case (1146, str(message)) if ".receiver_outbox'" in message:
            return (
                f"the database has no outbox: use the receiver's, and run {migrate}. If this database is a tenant's,"
                " set RECEIVER_SHARED_OUTBOX to 1"
            )
        case (1146, str(message)) if ".receiver_bodies'" in message:
            return f"a message of this size needs the table receiver_bodies: run {migrate}"
        case (1146, str(message)) if ".receiver_revocations'" in message:
            return f"revoking a task needs the table receiver_revocations: run {migrate}"
    return ""
