"""The shop's uses of Celery that need tables of their own. As a program, it tries each and prints the outcomes."""

import json

from celery_shop import add, app, note, transaction

import receiver.celery


@app.task(name="shop.measure")
def measure(text):
    note("large", len(text))


def revoke():
    # In one transaction, so that the task cannot start first.
    with transaction() as connection, receiver.celery.joining(connection):
        result = add.delay(1, "revoked")
        result.revoke()
    return result.id


def ping():
    return app.control.ping(["shop@compat"], timeout=30)


def send_large():
    return measure.delay("x" * 600_000).id


def outcome(use):
    try:
        return {"value": use()}
    except Exception as error:  # noqa: BLE001
        return {"error": str(error)}


if __name__ == "__main__":
    print(json.dumps({use.__name__: outcome(use) for use in (revoke, ping, send_large)}))
